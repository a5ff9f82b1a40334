"""The house rules that lint.py checks, as tables: layers, sizes, calls and words."""

import re

# Lowest first: a layer may use itself and the layers before it.
LAYERS = [
    "base",
    "json",
    "os",
    "transport",
    "client",
    "format",
    "engine",
    "offsite",
    "secret",
    "cluster",
    "shards",
    "service",
    "programs",
]
# Layers that only the listed layers or folders may use. All other layers are open to all above.
USERS = {
    "json": {"client", "offsite", "secret", "cluster", "shards", "service", "programs"},
    "transport": {"client", "offsite", "cluster", "shards", "service", "programs"},
    "client": {"offsite", "cluster", "shards", "programs"},
    "offsite": {"programs"},
}
# Headers that only their own layer may include. Tests may not either.
PRIVATE_HEADERS = {"client/client_impl.h"}

# The folders of a layer, lowest first: a folder may use itself and the folders before it. The files
# directly in the layer stand above all of its folders.
FOLDERS = {
    "engine": [
        "core",
        "range_del",
        "memtable",
        "table",
        "picker",
        "manifest",
        "wal",
        "read",
        "write",
        "changes",
        "compaction",
        "replica",
        "jobs",
        "recovery",
        "backup",
        "repair",
    ],
    "cluster": ["common", "etcd", "supervision", "transfer", "replication"],
    "shards": [],
    "service": [
        "config",
        "log",
        "counters",
        "quota",
        "transaction",
        "state",
        "scheduler",
        "backup",
        "eviction",
        "tokens",
        "net",
        "metrics",
        "resp",
        "message",
        "body",
        "scan",
        "feed",
        "http",
        "proxy",
        "routes",
    ],
    "programs": ["common", "cli", "tool"],
}
# Folders that a folder may not use, although they stand before it.
APART = {
    "engine/picker": {"memtable"},
    "engine/read": {"picker", "wal"},
    "engine/recovery": {"write", "jobs"},
    "engine/repair": {"read", "write", "compaction", "jobs", "backup"},
    "service/message": {"resp", "net", "metrics"},
    "service/body": {"resp", "net", "metrics"},
    "service/scan": {"resp", "net", "metrics"},
    "service/feed": {"resp", "net", "metrics"},
    "service/http": {"resp"},
    "service/proxy": {"resp"},
    "service/routes": {"resp", "proxy"},
    "programs/tool": {"cli"},
}
# Layers whose meson.build lists the files lowest first: a file may only use files listed before it.
ORDERED_LAYERS = ["engine", "cluster", "shards", "service", "programs"]

# Structs that contain all parts of a layer: header, layer, the pattern of an access, and the
# files that may access it: those that create it, and the public functions, whose callers pass it.
WHOLE_STRUCTS = [
    ("src/engine/db_impl.h", "engine", r"\bdb->", {"api", "api_read", "db", "stats"}),
    (
        "src/engine/write/write_controller.h",
        "engine",
        r"\bcontroller->",
        {"write/write_controller"},
    ),
]

# Which layers or folders may include a system header. The first matching pattern applies; a header
# without one is open to all.
SYSTEM_HEADERS = [
    (r"pthread\.h", {"os", "engine", "cluster", "shards", "service"}),
    (r"threads\.h|semaphore\.h", set()),
    (r"microhttpd\.h|systemd/.*", {"service"}),
    (r"gnutls/.*", {"offsite", "secret", "cluster", "service"}),
    (r"nghttp2/.*|protobuf-c/.*", {"cluster/etcd"}),
    (r"b64/.*", {"json"}),
    (r"jansson\.h", {"json", "client", "cluster", "shards", "service", "programs"}),
    (r"expat\.h", {"offsite"}),
    (r"curl/.*", {"transport", "service/proxy"}),
    (r"histedit\.h", {"programs"}),
    (r"xxhash\.h", {"base"}),
    (r"sys/auxv\.h", {"base", "os"}),
    (
        r"sys/.*|linux/.*|netinet/.*|arpa/.*|net.*\.h|dirent\.h|fcntl\.h|unistd\.h|poll\.h|signal\.h|"
        r"sched\.h|time\.h|syslog\.h",
        {"os", "transport", "offsite", "secret", "cluster", "service", "programs"},
    ),
]
# What a public header may include.
PUBLIC_HEADERS = r"varve/.*|stdbool\.h|stddef\.h|stdint\.h|string\.h"

# The headers of the engine that higher layers may include. src/README.md says what each is for.
ENGINE_INTERFACE = {
    "backup/backup.h",
    "backup/partial_restore.h",
    "backup/staged_dir.h",
    "core/file_copy.h",
    "core/clock_reading.h",
    "core/fixed_time.h",
    "core/options.h",
    "core/revision_bump.h",
    "core/server_hooks.h",
    "core/store_dir.h",
    "db.h",
    "recovery/replay.h",
    "recovery/verify.h",
    "repair/repair.h",
    "replica/api.h",
    "replica/checked_keys.h",
    "table/table_open.h",
    "write/commit_turn.h",
}

FOLDER_FILES_MAX = 30
FOLDERS_OF_ANY_SIZE = {"src/format"}
# Recommended and largest sizes. Lines that hold only a comment of C do not count.
FILE_LINES, FILE_LINES_MAX = 900, 950
FUNCTION_LINES, FUNCTION_LINES_MAX = 70, 90
COLUMNS_MAX = 100

LIBRARY_LAYERS = {
    "base",
    "json",
    "os",
    "transport",
    "client",
    "format",
    "engine",
    "offsite",
    "secret",
    "cluster",
    "shards",
}
PRINTING = r"printf|vprintf|fprintf|vfprintf|dprintf|vdprintf|puts|fputs|putchar|putc|fputc|perror"
UNSAFE = (
    r"gets|strcpy|stpcpy|strcat|sprintf|vsprintf|strtok|atoi|atol|atoll|atof|alloca|tmpnam|"
    r"mktemp|system|popen"
)
PARSING = r"json_load\w*"  # see src/json/jansson_load.h
LOCKING = r"pthread_(?:mutex|cond|rwlock|spin|barrier|key|once)\w*"

# Calls that only one file of a layer may make: layer, call, file (or files), purpose.
OWNED_CALLS = [
    (
        "service",
        r"\b(?:epoll_(?!ctl)\w+|accept4?|p?select|ppoll|MHD_run_wait)\s*\(",
        "src/service/net/event_loop.c src/service/proxy/peer_call.c",
        "only the event loop waits for sockets; peer_call.c keeps a set of them for it",
    ),
    (
        "service",
        r"\bepoll_ctl\s*\(",
        "src/service/net/event_loop.c src/service/proxy/peer_call.c src/service/http/mhd.c",
        "only the owner of an epoll set changes it; libmicrohttpd's belongs to mhd.c",
    ),
    (
        "service",
        r"\bpoll\s*\((?![^;]*, 0\))",
        "src/service/net/event_loop.c src/service/server.c src/service/log/writer.c",
        "only the event loop waits for sockets; the server waits for signals, the log for its file",
    ),
    (
        "engine",
        r"->\s*deliver\s*\(",
        "src/engine/write/write_request.c",
        "write requests go back by request_list_return()",
    ),
    (
        "service",
        r"\bvarve_(?:write(?!_in_turn)|put|delete)\w*\s*\(",
        "src/service/transaction/transaction.c",
        "writes reach the store by transaction_submit()",
    ),
    (
        "service",
        r"\bvarve_write_in_turn\s*\(",
        "src/service/scheduler/scheduler.c",
        "only the scheduler hands a request to the commit thread",
    ),
    (
        "service",
        r"\b(?:cluster|transaction)_submit\w*\s*\(",
        "src/service/state/node.c src/service/transaction/transaction.c "
        "src/service/transaction/transaction.h",
        "writes and barriers leave by service_submit()",
    ),
    (
        "service",
        r"\bvarve_(?:get\w*|prefetch|snapshot_acquire|iterator_new)\s*\(",
        "src/service/transaction/transaction.c src/service/transaction/upcoming_keys.c",
        "keys are read through a transaction",
    ),
    (
        "service",
        r"\bvarve_(?:changes_(?:open\w*|next\w*|snapshot)|watch_(?:open|arm))\s*\(",
        "src/service/transaction/transaction_follow.c",
        "keys are followed through a transaction",
    ),
    (
        "service",
        r"\bvarve_replica_position\s*\(",
        "src/service/transaction/read_barrier.c src/service/transaction/replica_rules.c",
        "what a transaction does differently on a node stands in these two files",
    ),
    (
        "service",
        r"\bpause_reason\s*=(?!=)",
        "src/service/transaction/work_context.h",
        "a request pauses by work_pause(), which never hides a wait",
    ),
]

# The folders of the service's protocols, and what they leave to src/service/scheduler/scheduler.c.
PROTOCOL_FOLDERS = {"resp", "message", "body", "scan", "feed", "http", "proxy", "routes"}
SCHEDULER_NAMES = [
    (
        r"service_submit|service_wait_for_barrier|mailbox_gather|has_barrier|barrier_status|"
        r"SCHEDULER_TO_BARRIER",
        "submits commits and barriers",
    ),
    (
        r"shards_hold|service_wait_for_slot|routing_forget_waits|SCHEDULER_TO_SLOT",
        "holds a request for a slot",
    ),
    (r"quota_wait", "enqueues a request"),
    (r"work_end_pause", "ends a pause"),
    (r"thread_pool_submit", "hands a request to another thread"),
]

# The request path, through which every request for keys runs, and server.c. They can be read
# without the cluster; src/service/README.md says where they leave what a node does differently.
REQUEST_PATH = re.compile(
    r"src/service/(?:server|(?:transaction|scheduler|net|http|scan|feed)/\w+"
    r"|routes/(?:kv|batch|range|changes))\.[ch]"
)
CLUSTER_HEADERS = {"cluster/cluster.h", "shards/shards.h"}

# The patterns are written so that none matches its own source text.
WORDS = [
    (r"\bTO[D]O\b|\bFIX[M]E\b|\bX{3}\b", "work left open"),
    (r"(?i)\bst[u]bs?\b|\bnot imple[m]ented\b", "work left out"),
    (r"\bSTART_[T]EST\b", "a test that never runs; use TEST of tests/support/c/suite.h"),
    (r"(?m)^(?:<{7}|>{7})(?: |$)", "an unresolved merge conflict"),
    (r"(?<![\w./])/(?:home|root|work|Users)/\w", "a path of one machine"),
    (
        r"\b(?:pypi\.org|pythonhosted\.org|npmjs\.(?:org|com)|crates\.io|docker\.io|ghcr\.io|quay\.io|"
        r"gcr\.io|proxy\.golang\.org|rubygems\.org|maven\.org|repo\.maven\.apache\.org|"
        r"deb\.debian\.org|archive\.ubuntu\.com)\b",
        "a package registry",
    ),
]
