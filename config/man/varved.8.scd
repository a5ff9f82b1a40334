varved(8)

# NAME

varved - ordered, durable key-value store over HTTP and JSON

# DESCRIPTION

*varved* stores keys and values in a directory and serves them over HTTP and, optionally, to Redis
clients. It runs in the foreground and writes the server log to standard error. GET /openapi.json
describes the API, and /ui is the web console.

Every setting in *varved.conf*(5) is also available as an option and an environment variable. For
example, you can set log_level with --log-level or VARVE_LOG_LEVEL. Options override the
environment, which overrides the file. There is one exception: a listen setting in the file
overrides a VARVE_LISTEN that was set by *varve-tool*(1).

# OPTIONS

@help-all@

# SIGNALS

*SIGHUP*
	Reload the settings, tokens, and certificate. If any of them is invalid, only the token file
	takes effect, and an invalid token file can only revoke tokens. Even without this signal, a
	changed token file or certificate takes effect within a minute.

*SIGTERM*, *SIGINT*
	Finish the requests in progress, close the store, and exit.

# FILES

These are the paths used by the Debian packages. An installation from source uses _/usr/local/etc_
and _/usr/local/share_ instead, and an installation from the archive uses _/usr/local/share_.

_/etc/varve/varved.conf_
	The systemd service's settings. *varved* reads a configuration file only if you specify one with
	*--config* or *VARVE_CONFIG*.

_/var/lib/varve_, _/var/lib/varve-backups_, _/var/lib/varve-tokens_
	The systemd service's store, backups, and managed tokens.

_/usr/share/doc/varve/config/_
	The guides. Start with _operate.md_, or with _troubleshooting.md_ if something is failing.

# EXIT STATUS

*0*
	stopped by SIGTERM or SIGINT

*1*
	any other failure; the last line of the server log gives the reason

*2*
	invalid settings; in a cluster, also a node that has a duplicate name or was removed

*3*
	the directory or the address is in use

*4*
	the data is damaged or in a newer format; in a cluster, also data that may differ from the other
	nodes' data

# EXAMPLE

Start a server. It exits with status 3 if another server already uses its port.

```
varved --data-dir example-data --listen 127.0.0.1:7080
```

While it is running, write and read a key in another terminal:

```
curl -X PUT http://127.0.0.1:7080/raw/example/name -d Ada
curl http://127.0.0.1:7080/raw/example/name
```

# SEE ALSO

*varved.conf*(5), *varve*(1), *varve-tool*(1)
