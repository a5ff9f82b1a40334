varve(1)

# NAME

varve - client of varved, the key-value store

# SYNOPSIS

*varve* [_OPTION_...] _COMMAND_ [_ARGUMENT_...]

# DESCRIPTION

*varve* reads and writes the keys of a server, or of a store's directory without a server. It prints
the exact bytes of a value, except that it escapes control characters on a terminal.

# OPTIONS

These work with every command, before or after its name. Write *--* before a key or value that
begins with a dash.

Only a value may be empty. An empty key, prefix, bound, option or variable is a usage error. So a
shell variable that you forgot to set never means "all keys", or "the default".

*--url* _URL_
	The address of a server, *http://*_host_:_port_ or *https://*_host_:_port_.

	Without this option, *varve* looks up the local server's address in that server's settings, or
	else uses http://127.0.0.1:7070. If you can read the server's secret, *varve* derives the CA
	from it, and also the administrator's token unless you give a token. The derived token is never
	sent to any other address.

	_URL_ may also be the directory of a store that no other process has open. *put*, *incr*, *batch*
	and *import* create the store if it is missing. In that case the path must contain a slash, as
	in *./data*.

	For a cluster, give the addresses of several nodes with commas between them. *varve* tries the
	next one if there is no connection, or if a node is starting, stopping or cut off. It never
	repeats a write that may have happened.

*--token-file* _FILE_
	A file whose first line is the token for the server. It may be a pipe: *<(pass show varve)*, or
	*/dev/stdin*. No option takes the token itself, because other users can see command lines; see
	*VARVE_CLIENT_TOKEN*. *varve* warns if all users can read the file (unless it is read-only).
	When the server refuses the token, *varve* reads a regular file again, and continues if it has a
	new token. So *backup to*, *watch* and *lock* can outlive their first token.

*--cacert* _FILE_
	Certificates to trust, in PEM, in place of the system's. Each new connection reads the file.

*--insecure*
	Send the token to another machine even over *http://*, where the network can read it. Without
	this, *varve* refuses such an address. Unlike in *curl*(1), certificates are still verified.

*--timeout* _TIME_
	How long to wait for a connection, and then for any data to be transferred: *500ms*, *10s* (the
	default) or *1m*. To allow for slow links, it grows by a second for every 32 KB sent.
	Commands whose time depends on the store's size, such as *backup*, wait as long as the server can
	be reached.

*--json*
	Print JSON, for programs.

*--key64*
	Keys on the command line are in base64url, so that they can contain any bytes.

*-h*, *--help*
	Print all commands and options, or those of the command or subcommand that is given.

*--version*
	Print the version, without a command.

# COMMANDS

The names that other clients use work too: *set* for *put*, *rm* and *delete* for *del*, *list* and
*keys* for *ls*, *status* for *health*, and *info* for *stats*. A _PREFIX_ is the beginning of keys,
never a pattern. *ls*, *count*, *watch* and *export* also accept it as *--prefix* _PREFIX_.

## Read and write keys

*get* _KEY_ [*--raw*]
	Print a value: its exact bytes, and nothing added. On a terminal, control characters are escaped
	and a line feed is added, unless you give *--raw*.

*put* _KEY_ [_VALUE_] [*--file* _FILE_] [*--ttl* _TIME_] [*--if-absent*] [*--if-revision* _N_] [*--no-sync*]
	Write a value. Without _VALUE_ it is the content of _FILE_, or of standard input. The command
	returns when the value is on stable storage, or with *--no-sync* when the server has it. With
	*--ttl* the key expires after that time: *250ms*, *90s*, *1h30m*, *30d* or *2w*.

	The value *-* is refused, and so is *@*_FILE_ if that file exists, because other programs read
	them as input. To store any text as it is, write *put* _KEY_ *--* _VALUE_. _KEY_=_VALUE_ with an
	empty input is refused too.

*incr* _KEY_ [*--by* _N_] [*--ttl* _TIME_] [*--no-sync*]
	Add 1 or _N_ to a decimal value, and print the sum. An absent key counts as 0. *--ttl* applies only
	if the key was absent.

*touch* _KEY_ [*--ttl* _TIME_] [*--no-sync*]
	Make the key expire _TIME_ from now. Without *--ttl*, it never expires. It keeps its value and
	its modification time, and gets a new revision. If there is no such key, the exit status is 5.

*ttl* _KEY_
	Print the seconds until the key expires, by the server's clock, or -1 if it never does. If there
	is no such key, the exit status is 1.

*del* _KEY_... [*--if-revision* _N_] [*--no-sync*], *del* *--prefix* _PREFIX_|*--all* [*--yes*]
	Delete these keys, or all keys that begin with _PREFIX_, or all keys. For a prefix or all keys,
	it shows how many there are and asks for confirmation, unless you give *--yes*. They are deleted
	in one commit. Deleting a key that is absent succeeds, with a warning if it looks like a
	folder or a pattern.

*cp* _KEY_ _NEW_, *cp* *--prefix* _PREFIX_ _NEW_ [*--overwrite*] [*--dry-run*] [*--no-sync*]
	Copy a key. With *--prefix*, copy all keys that begin with _PREFIX_, and replace that beginning by
	_NEW_. Neither prefix may begin with the other. A copy expires at the same time as its original.
	If there is no such key, or no key has the prefix, the exit status is 1.

	The source is always on the left: here *--prefix* is a switch, and may stand anywhere. The form
	*--prefix=*_PREFIX_ _NEW_ works too.

	A prefix is read from one snapshot into a temporary file, and nothing is written unless that has
	succeeded. The file is in *TMPDIR*, or else in /var/tmp, and needs room for all keys and values. It
	has no name, so it goes away with the command. The copies are then written in many commits.

	A key is skipped if it is too large for a batch, or if its destination exists and you do not give
	*--overwrite*. Each such key is reported, the others are still copied, and the exit status is 5.
	*--dry-run* shows the first five old and new names, counts the keys, and reports the collisions. It
	does not check the sizes of values.

*mv* _KEY_ _NEW_, *mv* *--prefix* _PREFIX_ _NEW_ [*--overwrite*] [*--dry-run*] [*--no-sync*]
	Rename keys, by the rules of *cp*. They also keep their modification times, except with
	*--overwrite*, so that a cache notices a replaced value. Each key moves atomically, but a prefix
	is read in pages and takes many commits. If the command is interrupted, run it again. A prefix
	without keys is not an error.

	If another client changes or creates a key during the move, that key stays, and the exit status
	is 5. It is also 5 if a key expires or is deleted just before it would have moved.

*ls* [_PREFIX_] [*--start* _KEY_] [*--end* _KEY_] [*--after* _KEY_] [*-r*] [*--limit* _N_] [*-l*] [*-v*] [*--dirs*] [*-0*]
	Print keys in sorted order, one per line. *-l* adds the value's size, the revision, and the
	modification and expiry times in UTC; on a terminal it also prints a heading. *--dirs* lists keys
	like folders, up to the next slash. *-0* ends each key with a NUL byte, for *xargs -0*.

	The prefix and the bounds can be combined, and each narrows the range. *--after* continues after
	a key, or with *--dirs* after a folder, in the direction of the listing. To get the next page,
	pass the last line of a page to *--after*; this also works with *-r*.

	*-v*, *--values* adds a tab and the value. In the value, control characters and bytes that are
	not text are escaped as \\xNN, and in a file or pipe so is the backslash. With *-0* key and value
	are exact, and each ends with a NUL byte. With *--json* a value is text if it can be, and
	*encoding* says which.

	In a file or pipe, each line has the exact bytes of one key. A key that a script would read as
	another key is reported on standard error instead, the listing continues, and the exit status is
	7. This applies to a key with a line break or a NUL byte, and with *-v* to one with a tab. With
	*-0*, it applies only to a NUL byte in the key or the printed value. *--json* lists every key, and
	so does a terminal, which shows such bytes as \\xNN. Line breaks include a carriage return, a form
	feed, and Unicode's line separators.

*count* [_PREFIX_] [*--start* _KEY_] [*--end* _KEY_] [*--after* _KEY_]
	Print how many keys there are.

*du* [_PREFIX_]
	Print the bytes and the number of keys in each folder under _PREFIX_, and then the total. A
	folder ends at the next slash. Keys that are in no folder share one row, so that the rows add up.
	In JSON, that row has "outside_folders". The bytes are those of keys and values, before
	compression. In a file or pipe, a folder with a line break or a NUL byte is reported as in *ls*.

## Follow changes, and take locks

*watch* [_PREFIX_] [*--start* _KEY_] [*--end* _KEY_] [*--since* _POSITION_|*--initial*] [*--expirations*] [*--exec* _COMMAND_] [*--group* _NAME_]
	Print each change on a server as a line of JSON, as *GET /changes* sends it, until interrupted.
	A key that expires is reported only with *--expirations*.

	It begins now, or after _POSITION_. A position is _HISTORY_._REVISION_: take *history* from the
	first line, and *revision* from the last line that has no member *more*.

	*--initial* prints the current keys first, and then a line *synced*. If the connection breaks
	before that line, it prints a line *start*, and all keys again.

	Once it has connected, it resumes automatically, even after a server restart or on another node,
	without missing or repeating a change. If the server no longer has the changes that it needs,
	the exit status is 4.

	*--exec* runs _COMMAND_ with *sh*(1) instead of printing: once for the current keys, and once for
	each commit, with the lines on standard input and the position after them in *$1*. If it fails,
	*watch* exits with status 7 and names the position from which to try again.

	*--expirations* adds a line {"op":"expire","key":...} for each key that expires while it runs,
	also for keys that were there before. *--exec* runs once for each such line. The line comes
	within about two seconds, once the server has confirmed that the key is gone and was not
	deleted. This machine's clock is not used. If a key is written again around the time at which it
	expires, *watch* relies on the timestamps in the feed, so keep the clocks of a cluster's nodes
	synchronized. *watch* keeps the names of all keys with a time to live in memory.

	Unlike commits, expirations are not stored. After *--since*, a key that has expired while no
	*watch* was running is reported only if it was written after _POSITION_.

*lock* _KEY_ [*--ttl* _TIME_] [*--wait* _TIME_] [*--at-least* _TIME_] *--* _COMMAND_...
	Take the lock _KEY_, run _COMMAND_, release the lock, and exit with the command's status. Waiters
	get the lock in the order in which they arrived. If somebody else still has it after *--wait*,
	the command does not run, and the exit status is 5. Without *--wait* there is no limit. If you
	leave out *--*, an option after _COMMAND_ is a usage error.

	The lock is renewed until the command and all its descendants, including daemons, have exited.
	If this machine fails, the lock is free again after *--ttl*, by default 15s. If it cannot be
	renewed in time, all these processes get SIGTERM, and then SIGKILL before the lock expires, and
	the exit status is 6. The time between the two signals is a sixth of *--ttl*, but at most 10s.
	The signals are also sent if *varve* is killed or stays stopped, and if a renewal finds that
	somebody has deleted or overwritten the key. Only root can kill another user's processes, so put
	*sudo* before *varve*, and not inside the command.

	With *--at-least*, the lock stays taken for that time from the command's start, even if the
	command fails. *varve* does not wait for that; it leaves the key to expire. Together with
	*--wait 0*, this lets a cron job run on only one of several machines.

	The command keeps the terminal. It and its descendants get the signals that are sent to *varve*.
	The command finds the fencing token in *VARVE_LOCK_REVISION*, and the lock's value,
	_HOST_:_PID_:_RANDOM_, in *VARVE_LOCK_ID*.

## Batches, export and import

*batch* [_FILE_] [*--no-sync*]
	Apply operations atomically: all of them, or none. Each line has one, as in the HTTP API:
	*{"op":"put","key":"k","value":"text","encoding":"utf8"}*. The other operations are *add*,
	*touch*, *delete*, *get*, *check* and *delete_range*.

	A batch has at most 10,000 operations, and must fit the server's *max_body_bytes* and
	*max_value_bytes*. The command stops reading once the input exceeds these limits. If the token may
	not read */stats*, it assumes the highest settings, 1 GiB and 64 MiB.

*export* [_PREFIX_] [*--start* _KEY_] [*--end* _KEY_] [*--after* _KEY_] [*--encoding* *base64*|*utf8*|*json*] [*--skip-damaged*] [*--stale*]
	Print keys from one consistent snapshot, as one line of JSON each, with value, revision,
	modification time and expiry. The last line holds the number of keys. To write a file, redirect
	the output. If _PREFIX_ looks like a file name and matches no key, that is a usage error.

	Values are in base64. With *--encoding utf8*, text is written as a string. With *--encoding json*,
	JSON documents are also embedded as they are, unless they have line breaks or surrounding white
	space. Other values fall back to a string, or to base64. Each line names its encoding, and
	*import* restores the exact bytes from all three.

	If the output is read too slowly, the server closes the stream. The export then resumes after its
	last key, except with *--skip-damaged*. If the store has changed meanwhile, the export is complete
	but no longer a consistent snapshot, and the exit status is 7.

	*--skip-damaged* leaves out what cannot be read, instead of failing. It says how much that is, on
	standard error and in the last line.

	*--stale* is for a node whose cluster has lost its quorum. It reads that node's own data, which
	may be missing the last acknowledged writes. In a sharded store, use *backup create --stale*
	instead.

*import* [_FILE_] *--key* _FIELD_ [*--value* _FIELD_] [*--records* _FIELD_] [*--delimiter* _CHAR_] [*--quoting* csv|none] [*--allow-short-rows*] [*--last-wins*] [*--add* _PREFIX_] [*--if-absent*] [*--dry-run*] [*--no-sync*]
	Store each record of _FILE_, or of standard input, as a JSON document. With *--value*, store only
	that field. *--key* names a field, or is a template such as *user/{country}/{id}*, in which *{{*
	and *}}* are literal braces. In JSON, a dot names a nested field, as in *properties.name*; a member
	with that exact name comes first.

	Input that begins with *{* or *[* is JSON: one object after another, an array of objects, or an
	object whose only member is such an array. If the object has other members, as in GeoJSON, name
	the array with *--records*. A record loses the white space between its tokens. Its numbers and
	strings keep their bytes. An error in an array names its record, counted from 1.

	Other input is CSV with a header, or TSV if its first line has a tab. *--csv* selects commas, and
	*--delimiter* any other character. The header must have the fields of *--key* and *--value*, and
	each row as many cells as the header. With *--allow-short-rows*, a row may omit its last fields.
	A row ends with LF or CR LF. A lone CR is part of its cell, unless the header ends with one. Cells
	stay strings. All text must be UTF-8.

	A cell may stand in quotes, as spreadsheets write it. With *--quoting none*, a quote is an
	ordinary character, as in the TSV of many databases. If a quote joins lines of TSV that are
	complete rows by themselves, *--quoting* is required.

	A bad record, a missing or empty key field, or a key that an earlier record has, stops the import
	with exit status 2. *--last-wins* allows such duplicates. Only the first 7,000,000 keys are
	remembered to find them; the import says so if there were more.

	A record has at most 64 MiB, and so has each other member beside the array of *--records*. CSV has
	at most 100,000 columns. A value above the server's limit is a bad record.

	Every import checks a file or directory completely before it writes. From a pipe it writes as it
	reads, within a second if the pipe pauses, and after an error it says how far it got.

	*--dry-run* only checks. It does not look up which keys exist, nor whether the token has the scope
	*write*. A key outside the token's prefix fails the check, with exit status 4. A token that may
	not read */stats* cannot learn the server's limit for values, so a value above that is refused
	only when it is sent.

*import* [_FILE_ | _DIRECTORY_] [*--strip* _PREFIX_] [*--add* _PREFIX_] [*--if-absent*] [*--csv*] [*--dry-run*] [*--no-sync*]
	Write the keys that *export* has printed, from _FILE_ or from standard input (*-*). Several
	exports may follow each other, and the last line with a key wins. If an import is interrupted,
	run it again. *--strip* removes a prefix from each key, and *--add* adds one. *--if-absent*
	skips keys that exist.

	The last line must be {"count":_N_}, with the number of keys. If it is missing, the export may
	have been cut off, and the import stops with exit status 7. After you have filtered an export,
	correct that line; the error message has the number. Members that a filter such as *jq* adds to
	the last line of *export* are ignored. The guide _recipes.md_ shows how to change many keys so.

	Keys keep their modification time and their expiry. Keys that have expired according to the
	server's clock are left out. A value that is too large for a batch is sent alone. It then gets
	a new modification time, and may expire a little later.

	A line has the same form as a put in *batch*, so it may have "ttl" or "ttl_ms". An unknown
	member, or another operation, stops the import with a usage error.

	With *--csv* and no *--key*, the input has two columns, key and value, and may have the header
	*key,value* in upper or lower case. Duplicate keys need *--last-wins*. With a _DIRECTORY_, each
	regular file becomes a value, whose key is its path within the directory. A directory that holds
	a store or a backup is refused.

	The guide _migration.md_ has examples, also for the data of Consul, etcd and Redis.

## Monitoring

*health*
	Print whether the store is ready, and if not, why.

*stats*
	Print all statistics.

*top* [*-n* _N_]
	Show the most important statistics every second, until you press *q*, or _N_ times.

## Tokens

These commands need the scope admin, and apply to all nodes and groups. Nodes that do not respond
are named on standard error.

*token create* _NAME_ *--scopes* _SCOPES_ [*--prefix* _PREFIX_] [*--ttl* _TIME_]
	Create a token and print it. It cannot be shown again. _SCOPES_ are any of read, write, admin,
	backup and metrics, separated by commas. You cannot grant more than you have. With *--ttl* the
	token expires after that time, such as *12h* or *30d*, and standard error says when.

*token ls* [*--stale*]
	List the names, scopes and prefixes of all tokens, and where each comes from. It marks managed
	tokens that the token file shadows, and those that only some groups of a sharded store have. With
	*--stale* it asks no other group. A token with a time to live shows when it expires, or expired.

*token revoke* _NAME_
	Make a token invalid. Tokens that come from the server's token file or from its secret cannot be
	revoked with this command.

*token export* [*--stale*], *token import* [_FILE_] [*--dry-run*]
	Print the digests of the managed tokens as a token file, or add all lines of such a file.
	*import* prints the names that are new.

## Clusters and shards

The guides are _cluster.md_ and _shards.md_.

*cluster status*
	Print the nodes of a cluster: their state, how many entries of etcd's log they are behind, when
	they were last heard from, their version, and their member of etcd. Also print how many machines
	the cluster can lose. For a sharded store, print each group, with its slots, bytes and move.
	It also names the nodes whose token files or settings differ; this does not affect the exit
	status.

	The exit status is 0 if all nodes are ready, and 5 if the cluster serves without some nodes or
	members. It is 4 if none of the given nodes serves, or if the cluster is split. For a sharded
	store, the exit status is that of the least healthy group.

	The node that responds knows the others from their last reports, which it trusts for ten
	seconds. So to wait for a node that you have just restarted, give only its URL.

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
	Combine several clusters into one sharded store. Each _URL_ names one cluster, which becomes a
	group. The first gets all 16,384 slots, and the others must be empty. If the first is empty too,
	the command rebalances. The store can stay in use. Locks under /raw/ change their names, so the
	command reads all key names and refuses while one is held. Take none until it has ended.

*cluster add* _URL_...
	Add empty clusters as groups without slots. Groups that were restored are joined to the store at
	their new addresses, and get its managed tokens if they have never had any. That works even if
	some of their slots have two owners or none.

*cluster remove* _GROUP_
	Remove a group that has no slots. It need not be running.

*cluster move* _FIRST_-_LAST_ *--to* _GROUP_ [*--abort*]
	Move a range of slots from one group to another, while they are in use. Writes to them pause only
	for the last steps. The nodes do the work, and continue if the command exits; run it again to wait
	for them. *--abort* undoes the move, unless the slots have been handed over. A move reads all keys
	of the old group twice, so move many slots at once. It is refused if only the old group has a
	Redis port.

*cluster rebalance* [*--empty* _GROUP_,...] [*--dry-run*]
	Move slots until all groups have equal shares, and the groups named in *--empty* have none. It
	first waits for every move that it finds, so it can be run again after a failure.

*cluster confirm* _GROUP_ [*--drop*]
	A group that was restored serves its slots only when all other groups have confirmed that they
	do not own those slots. This command makes it stop waiting for groups that do not respond.
	*--drop* gives up the slots that others claim, and confirms the rest only if all groups respond.
	Also use *--drop* if two groups claim the same slots, and both have stopped serving them.

*cluster assign* _FIRST_-_LAST_ *--to* _GROUP_
	Give slots that have no owner to _GROUP_. No keys are copied, so the slots contain only the keys
	that this group still holds. The group serves the slots once all other groups have confirmed
	that they do not own them.

## Backups

The guide is _backup.md_.

*backup create* [_NAME_] [*--salvage*] [*--stale*]
	Make a backup, and print where it is. _NAME_ is a directory in the server's folder for backups; by
	default it is the time in UTC. Without a server, _NAME_ is a path.

	The backup of a damaged store fails. With *--salvage*, it copies what can be read of damaged
	tables, and prints their number on standard error. It starts over whenever it finds new damage.

	*--stale* backs up a node without quorum, as for *export*.

*backup ls*, *backup get* _NAME_ _DIR_, *backup rm* _NAME_
	List the server's backups, download one, or remove one. Each node of a cluster has its own
	backups, so give *--url* only one node.

	_DIR_ must be new or empty, and becomes a backup that *varve-tool* can restore. Each file's
	checksum is verified. If a download is interrupted, run it again; it keeps the files that are
	complete.

*backup to* _BUCKET_ *--keep* _TIME_ [*--interval* _TIME_] [*--every* _TIME_] [*--group* _NAME_]
	Back up continuously, until SIGINT or SIGTERM. It sends a full backup (a base) every 24 hours
	(*--every*), and the changes in between every 10 seconds (*--interval*). *varve-tool restore*
	can then restore to any time within the period *--keep*, such as 14d. Older data is removed.

	*--keep* is required. It refuses the unit *m*, which could mean minutes or months, and a period
	that is shorter than both *--every* and one hour.

	_BUCKET_ is a folder or *s3://*_NAME_*/*_PREFIX_. It must be empty or hold such a backup, and lie
	outside any store and outside the folders of another backup. The token needs the scope *backup*,
	and the server a *backup_dir*.

	List all nodes of a cluster in *--url*. In a sharded store, the command finds all groups by
	itself; with *--group*, it backs up only that one, at the nodes in *--url*. The command exits if it
	fails at startup. It logs later failures, and retries. The unit *varve-backup.service* runs it.

*backup ls* _BUCKET_
	List the periods that can be restored: the store's history id, the first and last time, the size,
	and the revisions. It needs no server. It finds missing objects, and damage in the last changes of
	each period, but only *varve-tool drill* finds other altered objects. The exit status is 1 if there
	is nothing, and 7 if a base is incomplete, or a clone of the store has written to its folder.

*backup undo* _BUCKET_ _PREFIX_|*--all* *--until* _WHEN_ [*--overwrite*] [*--yes*] [*--history* _ID_] [*--group* _NAME_]
	Restore the keys with _PREFIX_, or all keys, on the server to their state at _WHEN_. _WHEN_ is a
	duration such as 1h (that long ago by the server's clock), a time with its zone, or a revision.
	The command shows how many keys are missing, changed and new, and asks for confirmation, unless
	you give *--yes*. It restores the missing ones, and with *--overwrite* the changed ones too. The
	exit status is 1 if no key matches _PREFIX_, either at _WHEN_ or now.

	A missing key gets its old modification time back. An overwritten key gets a new one, so that
	clients such as *curl -z* download it again.

	It deletes nothing, and skips a key that has expired, or that somebody writes meanwhile. The
	token must allow reading and writing _PREFIX_. The command downloads only the tables that may
	contain these keys, into *TMPDIR* or else _/var/tmp_, and refuses if they would nearly fill that
	disk. It restores from the server's own history, unless *--history* names another store's
	history. It refuses a time that the bucket may not have reached yet; a revision in the bucket
	always works.

*backup undo* _NAME_ _PREFIX_|*--all* [*--overwrite*] [*--yes*] [*--history* _ID_] [*--group* _NAME_]
	The same, from a single backup. _NAME_ is its directory, or else its name on the server, for
	which the token also needs the scope *admin*.

*backup versions* _BUCKET_ _KEY_ [*--since* _WHEN_] [*--history* _ID_] [*--group* _NAME_]
	List the key's value at _WHEN_, and each later change, with its time and revision: *put*, *delete*
	or *delete_range*. *absent* means that the key did not exist, and *gap* marks a period whose
	changes are missing from the bucket. The default for _WHEN_ is the oldest state. *--json* prints
	one object on each line, with the whole value. It needs no server, and disk space only for the
	tables that may contain the key. The exit status is 7 if damage has left the list incomplete.

*backup key*
	Print a new key for an encrypted bucket. Keep it in a private file, and pass that file as
	*--key-file* _FILE_ to every command that uses the bucket. Without the key, nothing can be
	restored.

## Maintenance

*flush*
	Write the memtable to a table file, and wait until that is done.

*compact* [*--start* _KEY_] [*--end* _KEY_]
	Compact the store or a range, and wait until that is done. This frees the space of deleted keys.

*discard-damaged* [*--accept-data-loss*]
	Print the ranges of keys that cannot be read in damaged tables. With *--accept-data-loss*, discard
	them, so that scans and backups work again. That needs the scopes *admin* and *write*.

	Keys that could not be read are absent afterwards; an older value never takes their place. A key
	that you have written since the damage is kept, even if the output lists it. The damaged files
	and lists of the deleted keys are saved in the store's folder _lost/_.

	An empty list does not prove that the store is intact, because the command looks only at damage
	that a read has already found. *backup create* reads everything. _troubleshooting.md_ has the
	steps.

## Other commands

*shell*
	Read commands from a terminal, with history and completion, or from a pipe. Words are quoted as in
	*sh*(1). A JSON object or array needs no quotes, and is taken as it is typed, as in
	*PUT user:1 {"name": "Alice"}*. Lines may end with CR LF. To leave, type *quit* or Ctrl-D.

	A line has at most 1,000,000 words. From a pipe or file, it may be four times as long as the store's
	largest value, plus 1 MiB, which is 65 MiB by default. In a line of more than 1 MiB, JSON needs
	quotes if it has duplicate names or more than 64 levels.

	A line that begins with # is a comment. Each other line is exactly one command, so *del* rejects
	an unquoted word that looks like a comment or an operator, such as # or &&.

	*STATS*, in upper case, prints a summary of one screen. It begins with *memtable_size*, in bytes,
	and *num_sstables*. *stats* prints all statistics.

	Ctrl-C clears the line, or stops the running command. If that command is still waiting, a second
	Ctrl-C leaves the shell.

	A script from a pipe or file stops at the first command that fails or line that cannot be parsed,
	and exits with that status. It continues only after a *get* or *ttl* of an absent key. The exit
	status is then 1, unless the command was *GET* in upper case, which prints (nil).

*serve* [*--*_SETTING_=_VALUE_...]
	Start a server in this terminal, with the settings of *varved*.

*completion* *bash*|*zsh*|*fish*, *help* [_COMMAND_ [_SUBCOMMAND_]], *version*
	Print completion for a shell, help, or the version.

# SHARDED STORES

*--url* may name nodes of any group: *varve* finds the group of each key. *ls*, *count*, *export*,
*import* and *del --prefix* cover all groups, with a separate snapshot or commit in each, and fail
if any group is down. With *--group* _NAME_, *ls*, *count* and *export* read only that group. The
keys of a *batch* must share a tag, such as *{user1}*. *watch* needs a _PREFIX_ with a tag, or
*--group*. Single backups, *flush*, *compact*, *health*, *stats* and *top* concern only the node and
its group.

*backup undo* takes all groups in the bucket, or with *--group* the keys that this group had at that
time, wherever they are now. It needs *--group* for a revision, and for the single backup of one
group. *--history* may be given once for each group. *backup versions* asks the server which group
has the key, unless *--group* names one.

*mv* stops with exit status 4 if a key would change its slot, so both names need the same tag. *cp*
works between any slots, and reads one snapshot of each group.

# EXIT STATUS

*0*	success++
*1*	there is no such key++
*2*	wrong usage++
*3*	the server cannot be reached, or another process has the directory++
*4*	the server refuses: the token, the request, or writes for now++
*5*	a condition does not hold, and nothing was written; or *cp* or *mv* has skipped a key++
*6*	a write may or may not have happened++
*7*	another failure

# ENVIRONMENT

*AWS_ACCESS_KEY_ID*, *AWS_SECRET_ACCESS_KEY*, *AWS_SESSION_TOKEN*
	The keys for a bucket in S3. They are read once, so temporary ones are not renewed.

*AWS_PROFILE*, *AWS_SHARED_CREDENTIALS_FILE*, *AWS_CONFIG_FILE*
	The profile, and its files. The default is *default* in _~/.aws/credentials_ and
	_~/.aws/config_. A profile that you name must exist. Its *region* and *endpoint_url* always apply.
	Its keys or its *credential_process* are used if the keys above are not set. The profile is read
	again before its keys expire, and when they are refused.

*AWS_REGION*, *AWS_ENDPOINT_URL*, *AWS_CA_BUNDLE*
	The bucket's region (by default us-east-1), the URL of a server other than Amazon's, and the
	certificates to trust. *AWS_DEFAULT_REGION* and *AWS_ENDPOINT_URL_S3* are understood too.

*http_proxy*, *https_proxy*, *no_proxy*
	As for *curl*(1), but localhost, its subdomains and loopback addresses are always reached
	directly.

*VARVE_URL*, *VARVE_CLIENT_TOKEN_FILE*, *VARVE_CACERT*
	Defaults for *--url*, *--token-file* and *--cacert*. *varved* ignores them. The similarly named
	*VARVE_TOKEN_FILE* is the server's list of digests, which a client cannot use.

*VARVE_CLIENT_TOKEN*
	The token itself, if no token file is named. *varved* ignores it.

*VARVE_CLIENT_INSECURE*
	*true* is the same as *--insecure*. *varved* ignores it.

*VARVE_LOCK_REVISION*, *VARVE_LOCK_ID*
	Set by *lock* for its command. *varved* ignores them.

# FILES

_~/.varve_history_
	What was typed in *varve shell*.

_/usr/libexec/varve/_, _/usr/local/libexec/varve/_
	Compatibility aliases for the commands of other stores: *db*, *lsm*, *lsm-cli*, *olive-cli*,
	*lsm-stress*, *lsm-dump* and *lsm-wal-dump*. Put the folder into *PATH* to use them. Each takes
	*--help*.

# EXAMPLES

Copy all keys under a prefix to another server:

	varve export example/ | varve --url https://other:7070 import

Do something only if nobody else has done it within the hour:

	varve put example/done/report "$(hostname)" --if-absent --ttl 1h && ./report

Run a job on only one of several machines at a time:

	varve lock example/locks/report --wait 0 -- ./report

Reload a service whenever its settings change:

	varve watch example/settings/ --exec 'systemctl reload app'

# SEE ALSO

*varve-tool*(1), *varved*(8), and the guides in _/usr/share/doc/varve/config/guides/_
