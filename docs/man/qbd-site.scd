# DESCRIPTION

A site is another cluster. With its token, this cluster can fetch the volumes that the site offers
with *qbd mirror add*. Use the same name for a site in its token, in *qbd site add* and in
*qbd mirror add*.

# EXAMPLES

Add site a with a token from a file:

```
qbd site add a - < token
```

Fetch at most 50 MiB per second from it:

```
qbd site set a rate 50M
```

# SEE ALSO

*qbd*(8), *qbd-mirror*(8), *qbd-cluster*(8)
