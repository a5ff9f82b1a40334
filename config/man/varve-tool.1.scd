varve-tool(1)

# NAME

varve-tool - back up, restore, verify, and repair stopped varve stores, and set up clusters

# DESCRIPTION

*varve-tool* works directly on a store's directory, so stop the store's *varved*(8) first. To back
up a running server, use *backup create* in *varve*(1) instead.

The destination of *backup*, *restore*, or *drill* must be outside the store, backup, or bucket that
the command reads. For a drill without _STORE_, this rule applies to *TMPDIR*.

Repeating an option that takes one value is a usage error. The exception is *--max-age*, whose last
value counts, so that *DRILL_OPTIONS* can override the default of the *varve-drill* unit.

For step-by-step instructions, see _backup.md_ (restores) and _troubleshooting.md_ (repairs).

@help@

# SECURING A SINGLE SERVER

*secure* [*--address* _HOST_[:_PORT_]] [*--secret-file* _FILE_] [*--timeout* _TIME_]
	Restart this machine's *varved* with TLS and tokens, open it to the network, and print what
	clients need to connect. The command requires root and systemd, and can be run again. Without
	systemd, use the *secret_file* setting. A later *cluster init* keeps the CA and the tokens. To
	listen on fewer addresses, set *listen* in _varved.conf_. The certificate covers _HOST_ (by
	default the host name) and the names in *server_names*.

# SETTING UP A CLUSTER

These actions require root. They write the cluster's secret and a drop-in for *varved.service*,
restart the service, and wait until the node is ready. Each can be run again. See _cluster.md_ and
_cluster-recovery.md_. *varve-tool cluster* _ACTION_ *--help* lists an action's options and shows an
example.

If *varved* fails to start, the action prints its latest errors from the systemd journal. It then
restores the previous settings, unless the store has changed in the meantime.

Without systemd, stop *varved* and run *init --again*, *join*, or *leave* as the user that runs
*varved*. Pass the same settings that *varved* uses, with *--config* _FILE_ or in environment
variables, which must include *VARVE_DATA_DIR*. The actions then only prepare the data for the next
time *varved* starts. See _containers.md_ for examples.

*cluster init* [*--again* [*--from* _BACKUP_]]
	Create a cluster from this machine's *varved* and its data, and print the secret. With
	*--again*, replace the current cluster. Use this after losing a majority of the machines, or to
	restore a backup. Unless it is restoring a backup, the command first contacts the other
	machines, including any new addresses in *--hosts*. It refuses to continue if one of them has a
	newer store, and asks for confirmation if one doesn't respond. *--accept-data-loss* overrides
	both checks.

*cluster join* [*--again*] _HOST_
	Add this machine to the cluster that _HOST_ belongs to. The secret is read from the terminal,
	standard input, or *--secret-file*. With *--again*, move the store aside and fetch a new copy.

*cluster leave*
	Turn this machine back into a single server. It keeps TLS and tokens if you have used *secure*
	or *varve token*. If it stops using the secret, the secret file is renamed to
	_cluster.secret.old_.

*cluster position* _STORE_
	Print the revision and the history of a stopped store. Among stores with the same history, the one
	with the highest revision is the newest.

*cluster secret*, *cluster ca* [_FILE_], *cluster token* [_FILE_]
	*secret* prints a new secret, *ca* prints the CA certificate for clients, and *token* prints the
	initial administrator token. If you pass a _FILE_ that contains the secret, they don't require
	root or systemd.

# LEAVING A CLUSTER

A node's store can be opened only with its cluster's settings. *cluster leave* _STORE_ turns it into
a plain store, which you can serve with a single *varved* or use to create a new cluster. The store
contains only the writes that this node had applied, so use *cluster position* to find the node with
the newest store.

The store gets a new history ID, skips some revisions, and cannot rejoin its cluster. The same
happens with *restore*, and with a *repair* that changes anything. *backup*, *verify*, and *dump*
leave a node's store unchanged.

# RESTORE AND DRILL OPTIONS

_BACKUP_ is either a backup's directory or a bucket written by *varve backup to*. A bucket is a
directory or *s3://*_NAME_*/*_PREFIX_. S3 access uses the *AWS_\** variables described in
*varve*(1).

A bucket allows point-in-time recovery. The restore starts from the newest base backup (a full
backup) before the target time, applies the later commits, and prints the revision and time that it
reached.

If an object is missing or damaged, the restore reports it, prints the latest time that can be
restored, and doesn't create a store. It also reports every gap before the base backup that it uses.
If a base backup is damaged, the restore tries an older one, in which case *drill* exits with status
1. Requests that fail with a transient error are retried for five minutes.

*--until* _WHEN_
	Stop before the first commit that is later than this time or above this revision. A time must
	include a time zone, as in 2026-03-01T14:05Z or 2026-03-01T15:05:10.250+01:00. A duration such
	as 90m means that long ago by this machine's clock. Times in the future are rejected. By default,
	the restore continues to the end of the bucket.

*--history* _ID_
	The store to restore. This option is required if the bucket contains several stores, because the
	newest may be an empty one that was started after the real store was lost. A store that was
	rolled back has several timelines, each with its own _ID_.

	If a server and its clone have both written to the bucket, the restore lists their timelines as
	_ID_._REVISION_. Specify one of them. In a sharded store, repeat the option for each group that
	has several timelines. If the bucket contains several sharded stores, specify a group that
	belongs to the one you want. Groups from different stores are never combined.

*--group* _NAME_
	Restore only this group of a sharded store, with the slots and slot map that it had. Without
	this option, every slot must belong to exactly one of the groups. *restore* then merges the
	groups into one store with no slot map, keeping one group at a time in *TMPDIR*.
	*cluster init --from* uses the group whose name matches the cluster's. If a directory in the
	bucket holds only some of the slots, this option is required even if the directory has no label.

*--key-file* _FILE_
	The key of an encrypted bucket, from *varve backup key*.

*--salvage*
	Only for *restore* from a bucket. If an exact restore is impossible, repair the base backup,
	skip unreadable changes, and print what was lost. If anything was or may have been lost, the
	store is still created, but the exit status is 1. In an encrypted bucket, no part of a damaged
	object can be salvaged.

*--replace*
	Only for *restore*. If _STORE_ exists, restore into a new directory next to it, rename _STORE_
	to _STORE.old-N_, and rename the new directory to _STORE_. This way, the server keeps its
	settings and tokens. Stop *varved* first. If _STORE_ doesn't exist and you are root, it is
	created as the user who owns its parent directory.

	New revisions continue far above those of the replaced store. If that store is too damaged for
	its revision to be read, the restore prints a warning and continues. It refuses to replace a
	backup, a directory that is not a store, or a store that contains unrelated directories.

	To undo the replacement, back up _STORE.old-N_ with *backup* and restore that backup with
	*--replace*. Alternatively, stop *varved* and swap the two directory names, which also rolls
	back the revisions.

*--max-age* _TIME_
	Only for *drill*. Exit with status 1 if the restored state is older than this. The
	*varve-drill.timer* unit runs such a drill every month.

*--above* _REVISION_
	Start new revisions far above this one, so that fencing tokens keep increasing. A restore always
	continues above every revision in its bucket and in the store that it replaces, so you need this
	option only if the original store is lost or its revision can't be read. Specify the highest
	revision that the original store reached.

# TESTING A BACKUP

*drill* tests a backup by restoring it, reading every block, opening the result, and then removing
the restored store. If you omit _STORE_, it uses a new directory in *TMPDIR* (by default
_/var/tmp_). Every drill needs as much free space as the backup occupies, and stops before the disk
gets nearly full. A drill of a bucket removes its directory even if a signal stops it. Every drill
also removes directories left behind by drills that were killed. A drill uses this machine's clock.

# DUMP OPTIONS

You need to specify *sst*, *wal*, or *manifest* only if the file has been renamed.

*--json*
	Print one line of JSON per entry, including the full value.

*--keys*
	Print only the keys. In a file or pipe, each line contains the exact bytes of one key, and
	corruption is reported on standard error. A key that contains a line break or a NUL byte is also
	reported there, and makes the exit status 3. Add *--json* to list every key.

*--start* _KEY_, *--end* _KEY_
	Print only the entries from *--start* up to, but not including, *--end*. A range deletion in a WAL
	is printed if it overlaps that range.

# REPAIR OPTIONS

*repair* keeps every intact table block and every intact frame of the write-ahead log (WAL), and
rebuilds CURRENT and the manifest. With no options, it changes the store only if it finds no data
loss. It deletes nothing: the replaced files and the repair report go to the store's _lost/_
directory. If the repair is interrupted, run it again.

If the manifest is lost, the repair needs enough free space for a copy of the data. In that case it
can't rule out data loss, and its last line says so. Lines that begin with "possibly lost" describe
what may be missing, but don't prevent the repair.

*--dry-run*
	Print what is damaged and which files, revisions, and keys are affected by data loss, without
	changing anything.

*--accept-data-loss*
	Repair even if data is lost. Keys in the printed ranges may then be missing, have an older
	value, or reappear although they were deleted.

*--stop-at-damage*
	Also drop all writes after the first one that is missing from the WAL. This leaves the store
	exactly as it was at an earlier time. Use this option with *--dry-run* or *--accept-data-loss*.

	The repair never applies part of a batch. If it can't guarantee that, it fails and changes
	nothing. This happens if the manifest or a table's data is lost, and sometimes after the disk
	has filled up.

# STRESS OPTIONS

*--seconds* _N_, *--operations* _N_
	How long to run. If you specify neither option, the test runs for 10 seconds.

*--keys* _N_, *--threads* _N_
	The number of keys to write (20,000 by default) and the number of threads (4 by default).

*--rate* _N_
	Run a burst of about _N_ operations each second, leaving the rest of the time to other programs.
	The limit is lifted just before each kill.

*--kill-every* _TIME_
	At this interval, such as *10s*, kill the process that has the store open, and check that the
	next process finds all acknowledged writes.

*--seed* _N_
	Reuse the keys and values of an earlier run. With one thread, the operations are also the same.

*--leveled*
	Use leveled compaction, like the *compaction* = leveled setting.

# RUNNING AS ROOT

When root runs *varve-tool* on a directory that belongs to another user, it reads and creates files
as that user, so you don't need to run *chown* afterward. For safety, it doesn't follow symbolic
links inside that directory. If the path to the directory contains a link owned by another user, the
link must point to a directory owned by that same user. *varved* and *varve* follow the same rules.

These rules also apply to a store that *restore --replace*, *cluster init --from*, or *cluster join*
moves aside. These commands rename only the directory that they found when they started, and fail if
something else has taken its place.

In some sandboxes, root cannot act as another user: under gVisor, or in a container without
*CAP_SETUID* and *CAP_SETGID*. The programs then refuse to continue and tell you which user to run
them as.

# EXAMPLES

Test a backup:

	varve-tool drill /var/lib/varve-backups/monday

Restore a store as it was at 14:05 UTC:

	varve-tool restore s3://my-bucket/shop ./before --until 2026-03-01T14:05Z

See what a damaged store has lost:

	varve-tool repair --dry-run /var/lib/varve

# SEE ALSO

*varve*(1), *varved*(8), and the guides in _/usr/share/doc/varve/config/guides/_
