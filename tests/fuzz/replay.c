/* SPDX-License-Identifier: Apache-2.0 */
/* main() of a fuzzer where there is no libFuzzer: every file of its corpus, then a number of inputs
 * made from them, always the same ones.
 *
 * fuzz_NAME [--mutants N] FILE|DIRECTORY ... */
#include <dirent.h>
#include <signal.h>
#include <sys/stat.h>
#include <unistd.h>

#include "tests/fuzz/fuzz.h"

#define INPUT_MAX (64u << 10)

struct sample {
    uint8_t *data;
    size_t len;
    char *name;
};

static struct sample *samples;
static size_t n_samples;
static uint64_t random_state = 88172645463325252u;
static char running[512]; /* what is run, for the moment when it fails */
static uint8_t mutant[INPUT_MAX];
static size_t mutant_len;

static uint64_t draw(uint64_t below)
{
    random_state ^= random_state << 13;
    random_state ^= random_state >> 7;
    random_state ^= random_state << 17;
    return below ? random_state % below : 0;
}

static int by_name(const void *a, const void *b)
{
    return strcmp(((const struct sample *)a)->name, ((const struct sample *)b)->name);
}

static void load_file(const char *path)
{
    FILE *f = fopen(path, "re");
    struct sample s = {.data = malloc(INPUT_MAX), .name = strdup(path)};
    samples = realloc(samples, (n_samples + 1) * sizeof *samples);
    if (!f || !s.data || !s.name || !samples) {
        perror(path);
        exit(2);
    }
    s.len = fread(s.data, 1, INPUT_MAX, f);
    fclose(f);
    samples[n_samples++] = s;
}

static void load(const char *path)
{
    struct stat st;
    DIR *d = stat(path, &st) == 0 && S_ISDIR(st.st_mode) ? opendir(path) : NULL;
    if (!d) {
        load_file(path);
        return;
    }
    for (struct dirent *e; (e = readdir(d));) {
        char name[4096];
        snprintf(name, sizeof name, "%s/%s", path, e->d_name);
        if (e->d_name[0] != '.')
            load_file(name);
    }
    closedir(d);
}

/* ---- inputs that were never recorded ---- */

static void change_some(void)
{
    static const uint32_t words[] = {0,      1,      0x7f,       0x80,       0xff,
                                     0x1000, 0xffff, 0x7fffffff, 0x80000000, 0xffffffff};
    uint8_t *at = mutant + draw(mutant_len);
    size_t left = (size_t)(mutant + mutant_len - at), n = 1 + draw(draw(2) ? 8 : 200);
    const struct sample *other = &samples[draw(n_samples)];
    n = n < left ? n : left;
    switch (draw(6)) {
    case 0:
        *at ^= (uint8_t)(1u << draw(8));
        break;
    case 1:
        *at = (uint8_t)draw(256);
        break;
    case 2:
        memcpy(at, &words[draw(ARRAY_LEN(words))], n < 4 ? n : 4);
        break;
    case 3: /* gone */
        memmove(at, at + n, left - n);
        mutant_len -= n;
        break;
    case 4: /* twice */
        n = n < INPUT_MAX - mutant_len ? n : INPUT_MAX - mutant_len;
        memmove(at + n, at, left);
        mutant_len += n;
        break;
    default: /* another's end */
        n = other->len ? draw(other->len) : 0;
        left = (size_t)(mutant + INPUT_MAX - at);
        left = left < other->len - n ? left : other->len - n;
        memcpy(at, other->data + n, left);
        mutant_len = (size_t)(at - mutant) + left;
    }
}

static void make_mutant(void)
{
    const struct sample *s = &samples[draw(n_samples)];
    mutant_len = s->len;
    memcpy(mutant, s->data, s->len);
    for (uint64_t n = 1 + draw(6); n > 0 && mutant_len > 0; n--)
        change_some();
}

/* From exactly as much memory as it has. */
static void run(const uint8_t *data, size_t len)
{
    uint8_t *exact = malloc(len);
    if (len)
        memcpy(exact, data, len);
    LLVMFuzzerTestOneInput(exact, len);
    free(exact);
}

/* Which input it was, and, as nobody else has that of a mutant, its bytes. */
static void on_abort(int signo)
{
    ssize_t n = write(2, running, strlen(running));
    FILE *f = n > 0 && mutant_len ? fopen("failed-input", "w") : NULL;
    if (f) {
        fwrite(mutant, 1, mutant_len, f);
        fclose(f);
    }
    signal(signo, SIG_DFL);
    raise(signo);
}

int main(int argc, char **argv)
{
    unsigned long mutants = 0;
    for (int i = 1; i < argc; i++)
        if (strcmp(argv[i], "--mutants") == 0 && i + 1 < argc)
            mutants = strtoul(argv[++i], NULL, 10);
        else
            load(argv[i]);
    if (n_samples == 0) {
        fprintf(stderr, "%s: no input\n", argv[0]);
        return 2;
    }
    signal(SIGABRT, on_abort);
    setenv("CMOCKA_TEST_ABORT", "1", 1); /* the harnesses' assertions, too */
    qsort(samples, n_samples, sizeof *samples, by_name);
    for (size_t i = 0; i < n_samples; i++) {
        snprintf(running, sizeof running, "the input is %s\n", samples[i].name);
        run(samples[i].data, samples[i].len);
    }
    for (unsigned long i = 0; i < mutants; i++) {
        make_mutant();
        snprintf(running, sizeof running, "the input is mutant %lu, kept as failed-input\n", i + 1);
        run(mutant, mutant_len);
    }
    printf("%zu recorded inputs, %lu made from them\n", n_samples, mutants);
    return 0;
}
