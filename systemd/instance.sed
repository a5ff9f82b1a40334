# Makes varved@.service of varved.service: settings, data and backups have the instance's name.
s#^Description=.*#& %i#
s#varved\.conf#%i.conf#
/^(Environment|StateDirectory)=/s#varve(-backups)?( |$)#varve\1@%i\2#g
# The list of tokens is found by the name of the store.
/^StateDirectory=/s#varve-tokens#varve@%i-tokens#
