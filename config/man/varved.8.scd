varved(8)

# NAME

varved - ordered, durable key-value store over HTTP and JSON

# DESCRIPTION

*varved* keeps keys and values in a directory and serves them over HTTP until it gets SIGTERM or
SIGINT. On SIGHUP it reads its settings, tokens and certificate again.

Each setting of *varved.conf*(5) is also an option and an environment variable: log_level
is --log-level and VARVE_LOG_LEVEL, too. Options override the environment, which overrides the file.

# OPTIONS

@help@

# EXIT STATUS

*0*
	stopped as asked

*1*
	another failure; the last line of the log has the reason

*2*
	a mistake in the settings; in a cluster also a name that is used twice, or a
	node that was forgotten

*3*
	the directory or the address is in use

*4*
	the data is damaged or has a newer format; in a cluster also data that may
	differ from that of the other nodes

# EXAMPLE

```
varved --data-dir data &
curl -X PUT http://127.0.0.1:7070/kv/user/1 -d '{"value":"Ada","encoding":"utf8"}'
curl 'http://127.0.0.1:7070/kv/user/1?raw'
```

# SEE ALSO

*varved.conf*(5), *varve-tool*(1)

The operator's guide is OPERATE.md. GET /openapi.json describes the interface.
