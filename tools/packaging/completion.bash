# SPDX-License-Identifier: Apache-2.0
# shellcheck shell=bash
# Bash completion for qbd. It reads the commands, verbs, arguments and options from --help, and the
# names from the cluster. The helpers use the local variables of _qbd.

_qbd_help() {
    ARGP_HELP_FMT=rmargin=9999 "$program" "$@" --help 2>/dev/null
}

# Offers the lines of standard input that begin with the current word. Unlike `compgen -W`, it
# expands nothing, so a reply of the cluster cannot run a command.
_qbd_offer() {
    local line
    while IFS= read -r line; do
        [[ $line != "$cur"* ]] || COMPREPLY+=("$line")
    done

    # A word that ends with "=" or "@" continues, so no space follows it.
    [[ ${#COMPREPLY[@]} != 1 || ${COMPREPLY[0]} != *[=@] ]] || compopt -o nospace 2>/dev/null
}

# Prints the first column of a table. A cluster that does not answer delays the shell only briefly.
_qbd_names() {
    timeout --signal=KILL "${QBD_COMPLETION_TIMEOUT:-2}" "$program" "$@" "${cluster[@]}" \
        2>/dev/null </dev/null | sed -n '2,$s/^\([[:alnum:]_.@-]\{1,\}\)\( .*\)\{0,1\}$/\1/p'
}

# Prints the names of the volumes with $1 appended, or their snapshots once the word has an @.
_qbd_volumes() {
    if [[ $cur == ?*@* ]]; then
        _qbd_names snapshot list "${cur%%@*}"
    else
        _qbd_names volume list | sed "s/\$/$1/"
    fi
}

# Prints the values of a placeholder of the help text, such as DISK or on|off.
_qbd_values() {
    local command="${arguments[0]} ${arguments[1]-}" choice

    # A new name has no completions, and the trash has its own list.
    case "$command:$1" in
    *" create:NAME" | *" add:NAME" | "backup restore:"* | "pki "*:NAME | *" import:NAME") return ;;
    "volume undelete:NAME" | "trash delete:ENTRY") _qbd_names trash list && return ;;
    esac

    for choice in ${1//|/ }; do
        case $choice in
        VOLUME) [[ $cur == *@* ]] || _qbd_volumes "" ;;
        VOLUME@*) _qbd_volumes @ ;;
        VOLUME\[@*) [[ $command == "snapshot create" && $cur == *@* ]] || _qbd_volumes "" ;;
        DISK | HOST) _qbd_names "${choice,,}" list ;;
        NAME | OLD | ID)
            case ${arguments[0]} in
            local) _qbd_names local status ;;
            *) _qbd_names "${arguments[0]}" list ;;
            esac
            ;;
        KEY) _qbd_help "${arguments[0]}" set | _qbd_items ;;
        VALUE) grep -q "^  ${arguments[-1]} .*on or off" <<<"$help" && printf '%s\n' on off ;;
        /dev/nbdN) compgen -G '/dev/nbd*' ;;
        [[:lower:][:digit:]]*) echo "$choice" ;;
        esac
    done
}

# Completes the word for a placeholder of a usage line, such as [DIR] or NAME...
_qbd_argument() {
    local placeholder=${1%...}
    [[ $1 != \[*\] ]] || placeholder=${1:1:-1}
    case $placeholder in
    DIR* | TARGET) _filedir -d ;;
    DRIVE* | FILE) _filedir ;;
    *) _qbd_offer < <(_qbd_values "$placeholder") ;;
    esac
}

# Prints the first word of each item in a list of commands, verbs or keys.
_qbd_items() {
    sed -n 's/^  \([a-z][a-z-]*\) .*/\1/p'
}

# Prints the placeholder of an option's value. It prints nothing if the option takes no value.
_qbd_option_value() {
    [[ $1 =~ ^--?[a-z][a-z-]*$ ]] || return
    case $1 in
    -d | --dir | --root) echo DIR ;;
    --volume) echo VOLUME ;;
    --replicas) echo '1|2|3|5' ;;
    --erasure) echo '2+1' ;;
    --name | --user | --owner | --host) echo TEXT ;;
    *) sed -n "s/^ *\(-., \)\{0,1\}$1\(, --[a-z-]*\)\{0,1\}=\([^ ]*\).*/\3/p" <<<"$help" ;;
    esac
}

# Succeeds if the present help text lists commands or verbs, so that the next word is one of them.
_qbd_expects_command() {
    [[ $help == *" COMMAND --help"* || $help == *" VERB --help"* ]]
}

# Sorts the words before the cursor into `arguments` and the options that name the `cluster`, and
# finds the `help` text that applies.
_qbd_read_line() {
    local i word value
    help=$(_qbd_help)
    for ((i = 1; i < cword; i++)); do
        word=${words[i]}
        if [[ $word == -?* ]]; then
            # An option has its value after "=", or in the next word.
            value=${word#*=}
            [[ $word == *=* || ! $(_qbd_option_value "$word") ]] || value=${words[++i]}
            case ${word%%=*} in
            -d | --dir | --root) cluster=("${word%%=*}" "${value/#\~/$HOME}") ;;
            esac
        elif [[ $word != help || $i != 1 ]]; then
            arguments+=("$word")
            ! _qbd_expects_command || help=$(_qbd_help "${arguments[@]}")
        fi
    done
}

# Completes the next argument of each usage line that agrees with the arguments so far.
_qbd_next_argument() {
    local i usage
    while read -ra usage; do
        for ((i = 0; i < ${#arguments[@]}; i++)); do
            [[ ${usage[i]-} =~ ^[a-z-]+$ && ${usage[i]} != "${arguments[i]}" ]] && continue 2
        done

        if ((i < ${#usage[@]})); then
            _qbd_argument "${usage[i]}"
        elif [[ ${usage[-1]} == *...* ]]; then
            _qbd_argument "${usage[-1]}"
        fi
    done < <(sed -n 's/ \[OPTION\.\.\.\]//; s/^\(Usage\|  or\): *qbd //p' <<<"$help")
}

_qbd() {
    # shellcheck disable=SC2034 # _init_completion sets all of these
    local cur prev words cword split program=${1/#\~/$HOME} help placeholder arguments=() cluster=()
    _init_completion -s -n :@ || return
    _qbd_read_line

    placeholder=$(_qbd_option_value "$prev")
    if [[ $placeholder ]]; then
        _qbd_argument "$placeholder"
    elif [[ $cur == -* ]]; then
        _qbd_offer < <(echo --help && sed -n '/ --\(help\|usage\) /d
            s/^ \{1,6\}\(-., \)\{0,1\}\(--[a-z-]*=\{0,1\}\).*/\2/p' <<<"$help")
    elif _qbd_expects_command; then
        _qbd_offer < <(_qbd_items <<<"$help")
    else
        _qbd_next_argument
    fi
}

complete -F _qbd qbd
