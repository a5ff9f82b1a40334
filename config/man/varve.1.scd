varve(1)

# NAME

varve - client of varved, the key-value store

# SYNOPSIS

*varve* [_OPTION_...] _COMMAND_ [_ARGUMENT_...]

# DESCRIPTION

*varve* reads and writes the keys of a server, or of a store's directory without a server. It prints
values as they are, to the byte, and escapes them on a terminal.

# OPTIONS

These go with every command, before its name or behind it. A key or value that begins with a dash
stands behind *--*. Only a value may be empty: an empty key, prefix, bound, option or variable is
wrong usage, so that a shell variable that is not set never means all keys, or the default.

*--url* _URL_
	The address of a server, *http://*_host_:_port_ or *https://*_host_:_port_, or a directory,
	which must not be open elsewhere. The default is http://127.0.0.1:7070. A directory is named by a
	path with a slash, such as *./data*, unless it holds a store. Only *put*, *incr*, *batch* and
	*import* create one.

	For a cluster, give the addresses of several nodes with commas between them. *varve* tries the
	next one if there is no connection, or if a node is starting, stopping or cut off. It never
	repeats a write that may have happened.

*--token-file* _FILE_
	A file whose first line is the token for the server. It may be a pipe: *<(pass show varve)*, or
	*/dev/stdin*. No option takes the token itself, because other users can see command lines; see
	*VARVE_CLIENT_TOKEN*. *varve* warns if your file is open to all (unless it is read-only).

*--cacert* _FILE_
	Certificates to trust, in PEM, in place of the system's.

*--insecure*
	Send the token to another machine even over *http://*, where the network can read it. Without
	this, *varve* refuses such an address. Unlike in *curl*(1), certificates are still verified.

*--timeout* _TIME_
	How long to wait for a connection, and then until something comes or goes: *500ms*, *10s* (the
	default) or *1m*. For slow links it grows by a second for each 32 KB that were sent. What takes as
	long as the store is large has no limit while the server is there.

*--json*
	Print JSON, for programs.

*--key64*
	Keys on the command line are in base64url. So any bytes can be a key.

*-h*, *--help*
	Print all commands and options, or those of the command that is given.

*--version*
	Print the version, without a command.

# COMMANDS

The words of other clients work too: *set* for *put*, *rm* and *delete* for *del*, *list* and *keys*
for *ls*, *status* for *health*, and *info* for *stats*. A _PREFIX_ is the beginning of keys, never a
pattern. *ls*, *count*, *watch* and *export* also take it as *--prefix* _PREFIX_.

*get* _KEY_ [*--raw*]
	Print a value: its exact bytes, and nothing added. On a terminal control characters are escaped,
	unless *--raw* is given, and the last line is ended.

*put* _KEY_ [_VALUE_] [*--file* _FILE_] [*--ttl* _TIME_] [*--if-absent*] [*--if-revision* _N_] [*--no-sync*]
	Write a value. Without _VALUE_ it is the content of _FILE_, or of standard input. The command ends
	when the value is on stable storage, or with *--no-sync* when the server has it. With *--ttl* the
	key expires after that time: *250ms*, *90s*, *1h30m*, *30d* or *2w*.

*incr* _KEY_ [*--by* _N_] [*--ttl* _TIME_] [*--no-sync*]
	Add 1 or _N_ to a decimal value, and print the sum. An absent key counts as 0, and only then does
	*--ttl* apply.

*touch* _KEY_ [*--ttl* _TIME_] [*--no-sync*]
	Let the key expire after _TIME_ from now, or without *--ttl* never. It keeps its value and its
	time of change, and gets a new revision. If there is no such key, the exit status is 5.

*del* _KEY_... [*--if-revision* _N_] [*--no-sync*], *del* *--prefix* _PREFIX_|*--all* [*--yes*]
	Delete these keys, or all keys that begin with _PREFIX_, or all keys. It shows their number and
	the first of them, and asks, unless *--yes* is given. A prefix or all keys go in one commit,
	however many they are. Deleting a key that is absent succeeds, with a warning if it looks like a
	folder or a pattern.

*ls* [_PREFIX_] [*--start* _KEY_] [*--end* _KEY_] [*-r*] [*--limit* _N_] [*-l*] [*-v*] [*--dirs*] [*-0*]
	Print keys in their order, one a line. *-l* adds the value's size, the revision, and the times of
	change and of expiry in UTC, under a heading on a terminal.
	*--dirs* prints all keys up to the next slash as one, and *-0*
	ends each key with a NUL byte, for *xargs -0*.

	*-v*, *--values* adds a tab and the value; control characters and bytes that are no text are
	escaped. With *-0* key and value are exact, and each ends with a NUL byte. With *--json* a value
	is text if it can be, and *encoding* says which.

*count* [_PREFIX_] [*--start* _KEY_] [*--end* _KEY_]
	Print how many keys there are.

*du* [_PREFIX_]
	Print the bytes and the number of keys in each folder under _PREFIX_, and last in all of it. A
	folder ends at the next slash. The bytes are those of keys and values, before compression.

*watch* [_PREFIX_] [*--start* _KEY_] [*--end* _KEY_] [*--since* _POSITION_|*--initial*] [*--exec* _COMMAND_] [*--group* _NAME_]
	Print each change on a server as a line of JSON, as *GET /changes* sends it, until interrupted.
	It begins now, or after _POSITION_: the *history* of the first line, a dot, and the *revision* of
	a line without *more*. *--initial* prints the present keys first, and then *synced*; if the
	connection breaks before that, they begin again with *start*. Expiry is not a change.

	Once it has reached the server it resumes by itself, also after a restart or at another node, and
	misses and repeats nothing. If the server no longer has the changes that it needs, the exit
	status is 4.

	*--exec* runs _COMMAND_ with *sh*(1) instead of printing: once for the present keys, and once for
	each commit, with the lines on standard input and the position after them in *$1*. If it fails,
	*watch* ends with status 7 and names the position from which to try again.

*lock* _KEY_ [*--ttl* _TIME_] [*--wait* _TIME_] *--* _COMMAND_...
	Take the lock _KEY_, run _COMMAND_, release the lock, and exit with the command's status. Waiters
	get the lock in the order in which they came. If somebody else still has it after *--wait*, the
	command does not run, and the exit status is 5. Without *--wait* there is no limit.

	The lock is renewed while the command runs. If this machine fails, it is free again after
	*--ttl*, by default 15s. If it cannot be renewed in time, the command's process group is killed
	with SIGKILL before the lock expires, and the exit status is 6. That also happens if *varve* is
	killed, or stays stopped. What the command leaves running in its process group is killed when it
	exits. A process that leaves the group, such as a daemon, is not protected by the lock.

	The command keeps the terminal, and gets the signals that are sent to *varve*. It finds the
	fencing token in *VARVE_LOCK_REVISION*, and the lock's value in *VARVE_LOCK_ID*.

*batch* [_FILE_] [*--no-sync*]
	Apply operations, all or none of them. Each line has one, in the form of the server's interface:
	*{"op":"put","key":"k","value":"text","encoding":"utf8"}*, and so *add*, *touch*, *delete*, *get*,
	*check* and *delete_range*.

*export* [_PREFIX_] [*--start* _KEY_] [*--end* _KEY_] [*--skip-damaged*] [*--stale*]
	Print keys with values, revisions, times of change and expiry, a line of JSON each, all as of one
	moment. The last line has their number.
	*--skip-damaged* leaves out what cannot be read instead of failing, and
	says how much on standard error and in the last line. If the server ends the stream because the
	reader paused, the export goes on after its last key, except with *--skip-damaged*. If the store
	has changed meanwhile, it is complete but not of one moment, and the exit status is 7. A
	_PREFIX_ that no key has and that looks like the name of a file is a usage error.
	*--stale* is for a node whose cluster has lost its quorum: it takes what that node has, which may
	lack the last acknowledged writes. In a sharded store, use *backup --stale* instead.

*import* [_FILE_ | _DIRECTORY_] [*--strip* _PREFIX_] [*--add* _PREFIX_] [*--if-absent*] [*--csv*] [*--dry-run*] [*--no-sync*]
	Write what *export* has printed. *--strip* takes a prefix from each key, *--add* puts one before
	it. An import that ends early can be repeated. The last line must be {"count":_N_}, with the
	number of keys: without it the keys are written, but the exit status is 7. Batches get as small
	as the server demands. A value that fits into a request only as it is, is sent alone: it gets
	a new time of change, and its expiry may be a little later. All other keys keep both.
	Keys that have expired by this machine's clock are left out.
	Several exports may follow each other; *-* is standard input.

	A line means what it means to *batch*, so it may have "ttl" or "ttl_ms". An unknown member, or an
	operation other than a put, ends the import with a usage error; keys before it may be written.

	With *--csv* the input has two columns, key and value, and may have the heading *key,value*. Of a
	_DIRECTORY_, each regular file becomes a value, and its path within the directory the key.

*health*, *stats*, *top* [*-n* _N_]
	Print whether the store is ready, or why not; all figures; a page of the most important ones, each
	second, until *q* is pressed.

*cluster status*
	Print the nodes of a cluster: their state, how many entries of the log they are behind, when
	they were last heard of, their version and their member of etcd; and how many machines the cluster
	can lose. The exit status is 0 if all are ready, 5 if the cluster serves without some nodes or
	members, and 4 if none of the given nodes serves, or the cluster is split.
	For a sharded store it prints each group,
	with its slots and its move, and the status is that of the worst.

*cluster init*
	Create a cluster at the first host of the setting *cluster_join*. This is for containers; with
	systemd, use *cluster init* of *varve-tool*(1).

*cluster remove-node* _NAME_
	Remove a node and its member of etcd, whether it is lost or running. It is refused if the others
	would have no quorum.

*cluster raise-format*
	After a rolling upgrade, let the cluster write the newest format. Nodes cannot go back to the
	older version afterwards.

*cluster shard* _URL_...
	Make one store of several clusters, which become its groups; each _URL_ names one. They get even
	shares of the 16,384 slots if all are empty. If the first has keys it gets all slots, and the
	others must be empty. Nobody may write meanwhile.

*cluster add* _URL_, *cluster remove* _GROUP_
	Add an empty cluster as a group without slots, or renew the addresses of a group. Forget a group
	that has no slots; it need not run any more.

*cluster move* _FIRST_-_LAST_ *--to* _GROUP_ [*--abort*]
	Move slots that have one owner, while they are used. Writes to them wait only for the last steps.
	The nodes do the work, and go on if the command ends; run it again to wait for them. *--abort*
	undoes the move, unless the slots have been given away. A move reads all keys of its source twice,
	so move many slots at once.

*cluster rebalance* [*--empty* _GROUP_,...] [*--dry-run*]
	Move slots until all groups have even shares, and those of *--empty* have none. It first waits
	for every move that it finds, so it can be run again after a failure.

*cluster confirm* _GROUP_ [*--drop*]
	A group that was restored serves its slots only when all other groups have said that they do not
	have them. This does without the groups that do not respond. *--drop* also gives up the slots that
	others claim. Use that too when two groups have stopped serving slots that both have.

*cluster assign* _FIRST_-_LAST_ *--to* _GROUP_
	Give slots that no group has to _GROUP_. No keys are copied: it shows those that it still holds.
	It serves the slots when all other groups have said that they do not have them.

*flush*, *compact* [*--start* _KEY_] [*--end* _KEY_]
	Do so, and end when it is done.

*backup* [_NAME_] [*--salvage*] [*--stale*]
	Make a backup, and print where it is. _NAME_ is a directory in the server's folder for backups; by
	default it is the time in UTC. Without a server it is a path. The backup of a damaged store fails;
	*--salvage* copies damaged tables as far as they can be read, and prints their number on standard
	error. It begins again for each damaged table that the store did not know of.
	*--stale* backs up a node without quorum, as for *export*.

*backup ls*, *backup get* _NAME_ _DIR_, *backup rm* _NAME_
	List the server's backups with time, revision and bytes; download one; remove one. _DIR_ is new or
	empty, and becomes a backup that *varve-tool* restores. Each file is compared with its checksum.
	After an interruption the same command keeps the files that are whole. Each node of a cluster has
	its own backups, so give *--url* only one.

*backup to* _BUCKET_ [*--interval* _TIME_] [*--every* _TIME_] [*--keep* _TIME_]
	Copy the server's store to _BUCKET_ until SIGINT or SIGTERM: a base every 24 hours (*--every*),
	and the changes in between every 10 seconds (*--interval*). Any moment of the last 14 days
	(*--keep*) can then be restored with *varve-tool restore --until*; what is older is removed.
	_BUCKET_ is a folder or *s3://*_NAME_*/*_PREFIX_. The token needs the scope *backup*, and the
	server a *backup_dir*. Give *--url* all nodes of one cluster or group. A failure at the start
	ends the command; later ones are logged, and it tries again. The unit *varve-backup.service* runs
	it, and _BACKUP.md_ is the guide.

*backup ls* _BUCKET_
	List the periods that can be restored: the store's history id, the first and last time, the size,
	and the revisions. It needs no server. It finds missing objects, but only *varve-tool drill* finds
	altered ones. The exit status is 1 if there is nothing, and 7 if a base is incomplete.

*discard-damaged* [*--accept-data-loss*]
	Give up what cannot be read in damaged tables, so that scans and backups work again. Prints each
	lost range of keys. Keys that could not be read are absent afterwards; an older value never takes
	their place. The folder _lost/_ in the store's directory gets the damaged files and lists of the
	deleted keys. Without *--accept-data-loss* it only prints what would be lost. A key that has
	been written again since is kept, even if it is named. With *--accept-data-loss* the token needs
	the scope *write* as well as *admin*.

	It looks only at tables that are known to be damaged, so an empty list does not show that the
	store is sound. The store learns of damage when a read or *backup* meets it. *varve-tool verify*
	checks all of a closed store, but does not tell the store.

*shell*
	Read commands from a terminal, with history and completion, or from a pipe. Words are quoted as in
	*sh*(1), so JSON needs single quotes around it. Lines may end with CR LF.
	*quit* or Ctrl-D ends it. Ctrl-C drops the line,
	or stops the command; pressed again while a command still waits, it ends the shell. A script goes
	on after a failure, and its exit status is that of the first one, or 6 if a write is in doubt.

*serve* [*--*_SETTING_=_VALUE_...]
	Start a server in this terminal, with the settings of *varved*.

*completion* *bash*|*zsh*|*fish*, *help* [_COMMAND_], *version*
	Print completion for a shell, help, or the version.

# SHARDED STORES

*--url* may name nodes of any group: *varve* finds the group of each key. *ls*, *count*, *export*,
*import* and *del --prefix* cover all groups, with a snapshot or a commit in each, and fail if one is
down. With *--group* _NAME_, *ls*, *count* and *export* read only that group. The keys of a
*batch* must share a tag, such as *{user1}*. *watch* needs a _PREFIX_ with a tag, or *--group*.
*backup*, *flush*, *compact*, *health*, *stats* and *top* concern only the node and its group.

# EXIT STATUS

*0*	done++
*1*	there is no such key++
*2*	wrong usage++
*3*	the server cannot be reached, or another process has the directory++
*4*	the server refuses: the token, the request, or writes for now++
*5*	a condition does not hold, and nothing was written++
*6*	a write may or may not have happened++
*7*	another failure

# ENVIRONMENT

*AWS_ACCESS_KEY_ID*, *AWS_SECRET_ACCESS_KEY*, *AWS_SESSION_TOKEN*
	The keys for a bucket in S3. They are read once, so temporary ones are not renewed.

*AWS_REGION*, *AWS_ENDPOINT_URL*, *AWS_CA_BUNDLE*
	Its region, by default us-east-1; the URL of a server other than Amazon's; certificates to trust.
	*AWS_DEFAULT_REGION* and *AWS_ENDPOINT_URL_S3* are understood too.

*http_proxy*, *https_proxy*, *no_proxy*
	As for *curl*(1), but localhost, its subdomains and loopback addresses are always reached
	directly.

*VARVE_URL*, *VARVE_CLIENT_TOKEN_FILE*, *VARVE_CACERT*
	Stand for *--url*, *--token-file* and *--cacert*. *varved* ignores them. Its own
	*VARVE_TOKEN_FILE* names the list of digests, which is of no use to a client.

*VARVE_CLIENT_TOKEN*
	The token itself, if no token file is named. *varved* ignores it.

*VARVE_CLIENT_INSECURE*
	*true* stands for *--insecure*. *varved* ignores it.

*VARVE_LOCK_REVISION*, *VARVE_LOCK_ID*
	Set by *lock* for its command. *varved* ignores them.

# FILES

_~/.varve_history_
	What was typed in *varve shell*.

_/usr/libexec/varve/_, _/usr/local/libexec/varve/_
	The commands of small stores from textbooks and tutorials: *db*, *lsm*, *lsm-cli*, *olive-cli*,
	*lsm-stress*, *lsm-dump* and *lsm-wal-dump*. Put the folder into *PATH* to use them. Each takes
	*--help*.

# EXAMPLES

Copy all settings to another server:

	varve export settings/ | varve --url https://other:7070 import

Do something only if nobody else has done it within the hour:

	varve put done/report "$HOSTNAME" --if-absent --ttl 1h && ./report

Run a job on only one of several machines at a time:

	varve lock locks/report --wait 0 -- ./report

Reload a service whenever its settings change:

	varve watch settings/ --exec 'systemctl reload app'

# SEE ALSO

*varve-tool* --help, *varved* --help
