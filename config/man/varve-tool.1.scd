varve-tool(1)

# NAME

varve-tool - back up, restore, verify and repair stopped stores of varve, and set up clusters

# DESCRIPTION

*varve-tool* works on the directory of a store, so stop its *varved*(8) first. To back up a running
server, use *backup create* of *varve*(1) instead.

_backup.md_ has the steps of a restore, and _troubleshooting.md_ those of a repair.

@help@

# SECURING A SINGLE SERVER

*secure* [*--address* _HOST_[:_PORT_]] [*--secret-file* _FILE_] [*--timeout* _TIME_]
	Restart this machine's *varved* with TLS and tokens, open it to the network, and print what a
	client needs. It needs root and systemd, and can be repeated. Without systemd, use the setting
	*secret_file*. A later *cluster init* keeps the CA and the tokens. To listen on fewer addresses,
	set *listen* in _varved.conf_. The certificate is for the host name, or instead for _HOST_, and
	for what *server_names* lists.

# SETTING UP A CLUSTER

These actions need root. They write the cluster's secret and a drop-in for *varved.service*, restart
the service, and wait until the node is ready. Each can be run again. The guides are _cluster.md_
and _cluster-recovery.md_. *varve-tool cluster* _ACTION_ *--help* lists the options of an action,
with an example.

If *varved* does not start, they print its last errors from systemd's journal. They then put the
earlier settings back, unless the store has changed meanwhile.

Without systemd, stop *varved*, and run *init --again*, *join* or *leave* as the user that runs
*varved*. Pass the same settings, with *--config* _FILE_ or in environment variables, which must
include *VARVE_DATA_DIR*. The actions then only prepare the data for the next start of *varved*.
_containers.md_ has examples.

*cluster init* [*--again* [*--from* _BACKUP_]]
	Create a cluster from this machine's *varved* and its data, and print the secret. With *--again*,
	replace the current cluster. Use that after the loss of most machines, or for a restore.
	Unless it restores a backup, it first contacts the other machines, including any new addresses
	in *--hosts*. It refuses to continue if one of them has a newer store, and asks for confirmation
	if one does not respond. *--accept-data-loss* overrides both checks.

*cluster join* [*--again*] _HOST_
	Add this machine to the cluster of _HOST_. The secret is read from the terminal, standard input or
	*--secret-file*. With *--again*, put the store aside and fetch a new copy.

*cluster leave*
	Make this machine a single server again. It keeps TLS and tokens if *secure* or *varve token*
	was used. If it stops using the secret, it renames that file to _cluster.secret.old_.

*cluster position* _STORE_
	Print the revision and the history of a stopped store. Among stores with the same history, the one
	with the highest revision is the newest.

*cluster secret*, *cluster ca* [_FILE_], *cluster token* [_FILE_]
	*secret* prints a new secret, *ca* the CA certificate for clients, and *token* the first
	administrator's token. If you give a _FILE_ with the secret, they need neither root nor systemd.

# LEAVING A CLUSTER

The store of a node opens only with its cluster's settings. *cluster leave* _STORE_ turns it into a
plain store, which a single *varved* can serve, or from which you can create a new cluster. It
contains only the writes that this node had applied, so use *cluster position* to find the node with
the newest store.

The store gets a new history id, skips some revisions, and cannot return to its cluster. The same
happens with *restore*, and with a *repair* that changes anything. *backup*, *verify* and *dump*
leave a node's store as it is.

# OPTIONS OF RESTORE AND DRILL

_BACKUP_ is the directory of a backup, or a bucket that *varve backup to* has written: a folder or
*s3://*_NAME_*/*_PREFIX_, with the *AWS_\** variables of *varve*(1).

A bucket allows point-in-time recovery. The restore takes the newest full backup (base) before that
time, applies the later commits, and prints the revision and the time that it has reached.

If an object is missing or damaged, the restore names it, prints the latest time that can be
restored, and creates no store. It also reports each gap before the base that it uses. If a base is
damaged, it tries an older one; *drill* then exits with 1. A request that fails with a temporary
error is retried for five minutes.

*--until* _WHEN_
	Stop before the first commit that is later than this time, or above this revision. A time needs
	its zone: 2026-03-01T14:05Z or 2026-03-01T15:05:10.250+01:00. A duration such as 90m means that
	long ago. A time in the future is refused. The default is the end of the bucket.

*--history* _ID_
	Which store to restore. It is required if the bucket has several, because the newest may be an
	empty one that was started after the real store was lost. A store that was rolled back has
	several timelines, each with an _ID_ of its own.

	If a server and its clone have both written to the bucket, the restore lists their timelines as
	_ID_._REVISION_. Give one of those. In a sharded store, give it once for each group that has
	several. If the bucket has several sharded stores, name a group of the one that you mean. Groups
	of different stores are never joined.

*--group* _NAME_
	Take only this group of a sharded store, with the slots and the map that it had. Without it, the
	groups must have each slot exactly once. *restore* then joins them into one store without a map,
	and keeps one at a time in *TMPDIR*. *cluster init --from* takes the group of its own name. A
	folder that has only a part of the slots needs this option even if it has no label.

*--key-file* _FILE_
	The key of an encrypted bucket, from *varve backup key*.

*--salvage*
	Only for *restore* from a bucket. If no exact restore is possible, repair the base, skip changes
	that cannot be read, and print what is lost. If anything is or may be lost, the store is created,
	and the exit status is 1.

*--replace*
	Only for *restore*. If _STORE_ exists, restore into a new folder next to it, rename _STORE_ to
	_STORE.old-N_, and rename the new folder to _STORE_. The server therefore keeps its settings and
	its tokens. Stop *varved* first. If _STORE_ does not exist, root creates it as the owner of its
	parent folder.

	New revisions continue far above those of the replaced store. If that store is too damaged to
	read its revision, the restore prints a warning and continues. It refuses to replace a backup, a
	folder that is not a store, or a store that contains other folders.

	To go back, make a backup of _STORE.old-N_ with *backup*, and restore that with *--replace*. Or
	stop *varved* and swap the names of the two folders; the revisions then go back too.

*--max-age* _TIME_
	Only for *drill*. Exit with 1 if the restored state is older than this. The unit
	*varve-drill.timer* runs such a drill every month.

*--above* _REVISION_
	Let new revisions continue far above this one, so that fencing tokens keep growing. A restore
	always continues above all revisions in its bucket, and in the store that it replaces. So you
	need this option only if the original store is lost. Give the highest revision that the lost
	store had reached.

# THE DRILL

*drill* tests a backup: it restores it, reads every block, opens the result, and removes it again.
Without _STORE_, it uses a new directory in *TMPDIR*, or else in _/var/tmp_. Any drill needs as much
free space as the backup takes, and stops before it would nearly fill the disk. A drill of a bucket
removes the directory even if a signal stops it. Every drill also removes the directories that
killed drills have left behind.

# OPTIONS OF DUMP

Give *sst*, *wal* or *manifest* only if the file has been renamed.

*--json*
	Print a line of JSON for each entry, with the whole value.

*--keys*
	Print only the keys. In a file or pipe, each line has the exact bytes of one key, and corruption
	is reported on standard error. So is a key with a line break or a NUL byte, and the exit status
	is then 3. Add *--json* to list every key.

*--start* _KEY_, *--end* _KEY_
	Print only the entries from *--start* up to, but not including, *--end*. A range deletion in a WAL
	is printed if it overlaps that range.

# OPTIONS OF REPAIR

*repair* keeps every intact block of a table and every intact frame of the write-ahead log (WAL),
and rebuilds CURRENT and the manifest. Without an option, it changes the store only if it finds no
loss. It deletes nothing: the replaced files and its report go to _lost/_ in the store. If it is
interrupted, run it again.

If the manifest is lost, the repair needs free space for a copy of the data. It then cannot rule out
a loss, and its last line says so. Lines that begin with "possibly lost" name what may be missing,
but do not prevent the repair.

*--dry-run*
	Print what is damaged, and which files, revisions and keys are affected by a loss. Change
	nothing.

*--accept-data-loss*
	Repair even if data is lost. Keys in the printed ranges may then be missing, have an older
	value, or reappear although they were deleted.

*--stop-at-damage*
	Also drop all writes after the first one that the WAL has lost. The store is then exactly as it
	was at an earlier time. Use it with *--dry-run* or *--accept-data-loss*.

	It never applies part of a batch. If that cannot be guaranteed, it fails and changes nothing. That
	happens if the manifest or a table's data is lost, and sometimes after a full disk.

# OPTIONS OF STRESS

*--seconds* _N_, *--operations* _N_
	How long it runs; 10 seconds if neither is given.

*--keys* _N_, *--threads* _N_
	How many keys it writes (20,000), and from how many threads (4).

*--rate* _N_
	Run a burst of about _N_ operations each second, and leave the rest of the time to other programs.
	The limit is lifted just before each kill.

*--kill-every* _TIME_
	At this interval, such as *10s*, kill the process that has the store open, and check that the
	next process finds all acknowledged writes.

*--seed* _N_
	Reuse the keys and values of an earlier run. With one thread the operations are the same too.

*--leveled*
	Use leveled compaction, as with the setting *compaction* = leveled.

# RUNNING AS ROOT

When root runs *varve-tool* on a directory that belongs to another user, it reads and creates files
as that user, so you need no *chown* afterwards. For safety, it follows no symbolic link in that
directory. If the path to the directory contains a link that another user owns, that link must lead
to a directory that the same user owns. *varved* and *varve* do the same.

This also holds for a store that *restore --replace*, *cluster init --from* or *cluster join* puts
aside. They rename only the directory that they have found at their start, and fail if something
else has taken its place.

In some sandboxes root cannot act as another user: under gVisor, or in a container without
*CAP_SETUID* and *CAP_SETGID*. The programs then refuse, and name the user as whom to run them.

# EXAMPLES

Test a backup:

	varve-tool drill /var/lib/varve-backups/monday

Restore a store as it was at 14:05 UTC:

	varve-tool restore s3://my-bucket/shop ./before --until 2026-03-01T14:05Z

See what a damaged store has lost:

	varve-tool repair --dry-run /var/lib/varve

# SEE ALSO

*varve*(1), *varved*(8), and the guides in _/usr/share/doc/varve/config/guides/_
