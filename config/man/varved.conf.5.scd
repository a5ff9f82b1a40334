varved.conf(5)

# NAME

varved.conf - settings of varved

# DESCRIPTION

@settings@

# SEE ALSO

*varved*(8), and the guides in _/usr/share/doc/varve/config/guides/_
