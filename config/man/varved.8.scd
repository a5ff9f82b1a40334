varved(8)

# NAME

varved - ordered, durable key-value store over HTTP and JSON

# DESCRIPTION

*varved* keeps keys and values in a directory, and serves them over HTTP and optionally to Redis
clients. It stays in the foreground, and writes its server log to standard error. GET /openapi.json
describes the interface, and /ui is a console for browsers.

Each setting of *varved.conf*(5) is also an option and an environment variable: log_level
can also be set with --log-level or VARVE_LOG_LEVEL. Options override the environment, which
overrides the file. There is one exception: listen in the file overrides a VARVE_LISTEN that
*varve-tool*(1) has set.

# OPTIONS

@help-all@

# SIGNALS

*SIGHUP*
	Read the settings, the tokens and the certificate again. If any of them is invalid, only the
	token file takes effect, and an invalid token file can only revoke tokens. A changed token file
	or certificate also comes into use without this signal, within a minute.

*SIGTERM*, *SIGINT*
	Finish the running requests, close the store, and exit.

# FILES

These are the paths of the Debian packages. An installation from the sources uses _/usr/local/etc_
and _/usr/local/share_ instead, and one from the archive uses _/usr/local/share_.

_/etc/varve/varved.conf_
	The settings of the systemd service. *varved* reads a file only if *--config* or
	*VARVE_CONFIG* names it.

_/var/lib/varve_, _/var/lib/varve-backups_, _/var/lib/varve-tokens_
	The store, the backups and the managed tokens of the systemd service.

_/usr/share/doc/varve/config/_
	The guides. Start with _operate.md_, or with _troubleshooting.md_ if something is failing.

# EXIT STATUS

*0*
	stopped by SIGTERM or SIGINT

*1*
	another failure; the last line of the server log has the reason

*2*
	a mistake in the settings; in a cluster also a node whose name is used twice, or that was removed

*3*
	the directory or the address is in use

*4*
	the data is damaged or has a newer format; in a cluster also data that may
	differ from that of the other nodes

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
