varve-tool(1)

# NAME

varve-tool - back up, restore, verify and repair closed stores of varve, and set up clusters

# DESCRIPTION

*varve-tool* works on directories that no process has open. A running *varved*(8) makes backups
itself: see *backup* in *varve*(1).

In a directory of another user, root reads and creates files as that user, and follows no symbolic
link. A link of another user on the way to it must lead to a directory of the same user. This holds
for *varved* and *varve*, too.

@help@

# SETTING UP A CLUSTER

These actions need root. They write the cluster's secret and a drop-in for *varved.service*, restart
it, and wait until the node is ready. Each can be run again. _CLUSTER.md_ is the guide, and
*varve-tool cluster --help* lists the options.

*cluster init* [*--again* [*--from* _BACKUP_]]
	Create a cluster from this machine's *varved* and its data, and print the secret. With *--again*,
	end the present cluster first, after the loss of most machines or for a restore.

*cluster join* [*--again*] _HOST_
	Add this machine to the cluster of _HOST_. The secret is read from the terminal, standard input or
	*--secret-file*. With *--again*, put the store aside and fetch a new copy.

*cluster leave*
	Make this machine a single server again.

*cluster secret*, *cluster ca* [_FILE_], *cluster token* [_FILE_]
	Print a new secret; the CA certificate for clients; the first administrator's token. With _FILE_,
	which holds a secret, they need neither root nor systemd.

# LEAVING A CLUSTER

The store of a node opens only with its cluster's settings. *cluster leave* _STORE_ makes it a
store of its own, for a single *varved* or to create a cluster from. It has what the node had applied, so choose
the most advanced node. It gets a new history and skips revisions, and cannot return to the cluster.
*restore* gives such a store too, and so does *repair* if it changes anything. *backup*, *verify*,
*check* and *dump* leave a node's store as it is.

# OPTIONS OF RESTORE AND DRILL

_BACKUP_ is the directory of a backup, or a bucket that *varve backup to* has written: a folder or
*s3://*_NAME_*/*_PREFIX_, with the *AWS_\** variables of *varve*(1). From a bucket, the restore
takes the newest base before the wanted moment, and applies the later commits. It prints the
revision and the time that it has reached. If an object is missing or damaged, it names it, says up
to when a restore is possible, and leaves no store. In place of a damaged base it uses an older one
if it can; *drill* then exits with 1.

*--until* _WHEN_
	Stop before the first commit that is later than this time, or above this revision. A time has
	its zone: 2026-03-01T14:05Z or 2026-03-01T15:05:10.250+01:00. The default is the end of the bucket.

*--history* _ID_
	Which store to restore. It is required if the bucket has several, because the newest may be an
	empty one that has started in place of the lost one.

*--above* _REVISION_
	Let new revisions continue far above this one, so that fencing tokens keep growing. Give the
	highest revision that any earlier restore of the same store has reached. From a bucket, they
	continue above all that it has even without this option.

# THE DRILL

Without _STORE_, *drill* restores to a new directory in *TMPDIR*, or else in _/var/tmp_. That needs
as much free space as the backup takes.

# OPTIONS OF DUMP

The kind of the file is needed only if its name does not tell it.

*--json*
	Print a line of JSON for each entry, with the whole value.

*--keys*
	Print keys alone.

*--start* _KEY_, *--end* _KEY_
	Print entries from this key on, and those before that one. A range deletion
	in a log is printed if it overlaps them.

# OPTIONS OF REPAIR

*repair* keeps every whole block of a table and every whole frame of the log, and rebuilds CURRENT
and the manifest. Without an option it changes the store only if it finds no loss. It deletes
nothing: the replaced files and its report are moved to lost/ in the store. Without a manifest it
needs free space for a copy of the data. If it is interrupted, run it again.

Without a usable manifest, a loss cannot be ruled out, and the last line says so. Lines that begin
with "possibly lost" name what may be missing. They do not prevent the repair.

*--dry-run*
	Print what is damaged, and what is lost by file, revisions and keys. Change nothing.

*--accept-data-loss*
	Repair even if data is lost. Keys in the printed ranges may then be missing, have an older
	value, or be back after a delete.

*--stop-at-damage*
	Also drop all writes after the first one that the log has lost. The store is then as it was
	at an earlier time, and shows no part of a later batch. Use it with *--dry-run* or
	*--accept-data-loss*. It fails if no earlier state is left: if the manifest or data of a table
	is lost, or if a full disk has made the tables depend on the lost writes.

# OPTIONS OF STRESS

*--seconds* _N_, *--operations* _N_
	How long it runs; 10 seconds if neither is given.

*--keys* _N_, *--threads* _N_
	How many keys it writes (20,000), and from how many threads (4).

*--rate* _N_
	Run about _N_ operations per second, in one burst, to leave the machine to other work. The limit
	is lifted just before each kill.

*--kill-every* _TIME_
	Kill the process that has the store this often, such as every *10s*, and check what the next one finds.

*--seed* _N_
	Take the keys and values of an earlier run. With one thread the operations are the same too.

*--leveled*
	Compact as the setting *compaction* = leveled does.

# EXAMPLE

```
varve-tool verify backups/monday
varve-tool restore backups/monday data
```

# SEE ALSO

*varved*(8)
