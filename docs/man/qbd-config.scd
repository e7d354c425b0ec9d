# DESCRIPTION

One JSON file describes the settings, the templates, the volumes with their properties, clients and
schedules, and the names and roles of the users. It has no passwords, keys or ids, so you can keep
it in version control and apply it to another cluster.

*apply* creates and changes what the file names, and leaves all else as it is. A new volume is
empty. A new user cannot log in until *qbd user password* has set a password.

*apply* asks before it fences or stops a writer, pauses the backups or reduces another protection.
It also asks before it adds *all* or *plain:* to the clients of an existing volume or to
*default-clients*, ends the limit of such a list on storage hosts, or ends *require-tls*,
*read-only* or the writer's lock. Without a terminal, it then needs *--yes*. It adds a named client
without a question, even one that *qbd volume disallow* has removed.

A mistake anywhere in the file changes nothing. If a change fails or the command is interrupted,
give it again. It then makes only the remaining changes.

With *--json*, the member _changed_ says whether the command has changed something. Together with
*--dry-run*, it says whether the command would do so.

# EXAMPLES

Edit the configuration, see the changes, and make them:

```
qbd config export >cluster.json
editor cluster.json
qbd config apply cluster.json --dry-run
qbd config apply cluster.json
```

Make sure that a volume exists:

```
echo '{"version": 1,
    "volumes": {"db": {"size_bytes": 1073741824}}}' >db.json
qbd config apply db.json
```

# SEE ALSO

*qbd*(8), *qbd-cluster*(8), *qbd-schedule*(8), *qbd-user*(8), *qbd-volume*(8)
