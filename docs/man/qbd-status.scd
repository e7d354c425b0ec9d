# DESCRIPTION

The health is *ok* if there is no problem, *warning* if requests are served but something needs
attention, and *error* if requests wait or fail, or if data is lost. The most important problems
follow, each with the next step to take. The page _reference/health.md_ of the documentation
explains every problem.

# EXIT STATUS

Without *--check*, the status is 0 if the command could print a report, whatever the health is. It
is 1 on a failure, and 2 if the command line is wrong.

With *--check*:

*0*
	There is no problem.

*1*
	Requests are served, and something needs attention.

*2*
	Requests wait or fail, or data is lost.

*3*
	The cluster cannot be found, or the command line is wrong.

# EXAMPLES

Wait until the cluster has healed:

```
until qbd status --check; do sleep 10; done
```

Print the advice for each problem:

```
qbd status --json | jq -r '.problems[].advice'
```

# SEE ALSO

*qbd*(8), *qbd-metrics*(8), *qbd-trace*(8), *qbd-volume*(8)
