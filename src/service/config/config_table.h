/*
 * service/config/config_table.h: the table of settings behind service/config/config.h. A new
 * setting needs a row here, a member in struct service_config, and a paragraph in
 * config/varved.conf. Put the paragraph in one of that file's tuning groups, unless the setting
 * concerns access, addresses, clusters, durability, or what is deleted.
 */
#ifndef SERVICE_CONFIG_CONFIG_TABLE_H
#define SERVICE_CONFIG_CONFIG_TABLE_H

#include <stddef.h>
#include <stdint.h>

#include <varve/options.h>

enum config_kind {
    CONFIG_ADDRESS,          /* address:port; also sets listen_host and listen_port */
    CONFIG_OPTIONAL_ADDRESS, /* address:port or "none"; also sets resp_host and resp_port */
    CONFIG_TEXT,
    CONFIG_OPTIONAL_TEXT, /* "none" is stored as an empty text */
    CONFIG_HOSTS,         /* comma-separated hosts, or "none" */
    CONFIG_ORIGINS,       /* comma-separated scheme://host[:port], or "none" */
    CONFIG_CACHES,        /* comma-separated prefixes with a size or a duration, or "none" */
    CONFIG_BOOL,          /* true, false */
    CONFIG_COUNT,         /* digits */
    CONFIG_AUTO_COUNT,    /* digits, or "auto", which is stored as 0 */
    CONFIG_SIZE,          /* digits and K, KiB, M, MiB, G, GiB */
    CONFIG_AUTO_SIZE,     /* like CONFIG_SIZE, or "auto", which is stored as 0 */
    CONFIG_MILLISECONDS,  /* digits and ms, s, m, h, d, w */
    CONFIG_CHOICE,        /* one of `choices`; stored as its index */
};

#define CONFIG_CONNECTIONS_MAX 1000000u
#define CONFIG_LOOPS_MAX 256u

#define CONFIG_KIB(n) ((uint64_t)(n) << 10)
#define CONFIG_MIB(n) ((uint64_t)(n) << 20)
#define CONFIG_GIB(n) ((uint64_t)(n) << 30)

/* The groups of settings in --help and in config/varved.conf. Each reaches from its first setting
 * to that of the next. The groups for tuning come last. Their settings may change in a minor
 * release, and all others are stable (config/guides/compatibility.md).
 * Columns: the first setting, whether the group is stable, the title. */
#define CONFIG_GROUP_MAP(X)                                                                        \
    X(listen, true, "Addresses and access")                                                        \
    X(data_dir, true, "Data")                                                                      \
    X(max_body_bytes, true, "Limits and logging")                                                  \
    X(cluster, true, "Cluster")                                                                    \
    X(http_threads, false, "Tuning of requests")                                                   \
    X(memtable_bytes, false, "Tuning of memory and tables")                                        \
    X(compaction, false, "Tuning of compaction")

/* Columns: kind, name, struct member, default, minimum, maximum, choices, help text. */
#define CONFIG_MAP(X)                                                                              \
    X(ADDRESS, listen, listen, "127.0.0.1:7070", 0, 0, NULL,                                       \
      "address:port to serve on; [address]:port for IPv6")                                         \
    X(OPTIONAL_ADDRESS, resp_listen, resp_listen, "none", 0, 0, NULL,                              \
      "address:port for Redis clients and the line protocol")                                      \
    X(BOOL, insecure, insecure, "false", 0, 0, NULL,                                               \
      "accept remote connections even without TLS or tokens")                                      \
    X(BOOL, simple_paths, simple_paths, "false", 0, 0, NULL,                                       \
      "also serve POST /set and GET /get?key=, like simple key-value servers")                     \
    X(BOOL, console, console, "true", 0, 0, NULL, "serve the web console at /ui")                  \
    X(HOSTS, server_names, server_names, "none", 0, 0, NULL,                                       \
      "names of this server besides localhost, separated by commas")                               \
    X(ORIGINS, cors_origins, cors_origins, "none", 0, 0, NULL,                                     \
      "origins whose web pages may use this server: scheme://host[:port], ...")                    \
    X(OPTIONAL_TEXT, secret_file, secret_file, "none", 0, 0, NULL,                                 \
      "file with a secret that turns on TLS and tokens; a cluster's nodes share it")               \
    X(OPTIONAL_TEXT, tls_cert_file, tls_cert_file, "none", 0, 0, NULL,                             \
      "PEM file with the server's certificate and its chain; none: see secret_file")               \
    X(OPTIONAL_TEXT, tls_key_file, tls_key_file, "none", 0, 0, NULL,                               \
      "PEM file with the certificate's private key")                                               \
    X(OPTIONAL_TEXT, token_file, token_file, "none", 0, 0, NULL,                                   \
      "file with tokens and their scopes, in addition to those managed by varve token")            \
    X(TEXT, data_dir, data_dir, "data", 0, 0, NULL, "directory of the store; created if missing")  \
    X(BOOL, create_if_missing, engine.create_if_missing, "true", 0, 0, NULL,                       \
      "create the store if it is missing")                                                         \
    X(OPTIONAL_TEXT, backup_dir, backup_dir, "none", 0, 0, NULL,                                   \
      "existing directory for one-off backups; none: they are disabled")                           \
    X(BOOL, sync, engine.sync_writes, "true", 0, 0, NULL,                                          \
      "sync each write to disk before responding; requests can override this")                     \
    X(CHOICE, recovery_mode, engine.recovery_mode, "tail", 0, 0, "tail|strict|missing-tables",     \
      "tail truncates a torn write at the end of the WAL; strict rejects any corruption; "         \
      "missing-tables opens a store even if table files are missing")                              \
    X(CACHES, cache, cache, "none", 0, 0, NULL,                                                    \
      "cache prefixes, each with a size limit, a TTL for /raw/, or both: ccache/ 20GiB 14d, ...")  \
    X(MILLISECONDS, changes_keep, engine.changes_keep_ms, "5m", 0, 2592000000, NULL,               \
      "how long the WAL is kept for subscribers of the change feed")                               \
    X(SIZE, changes_keep_bytes, engine.changes_keep_bytes, "256MiB", 0, CONFIG_GIB(1024), NULL,    \
      "maximum size of the WAL that is kept for subscribers")                                      \
    X(SIZE, max_body_bytes, max_body_bytes, "32MiB", CONFIG_KIB(1), CONFIG_GIB(1), NULL,           \
      "maximum size of a request body")                                                            \
    X(SIZE, max_value_bytes, engine.max_value_bytes, "16MiB", 1, VARVE_VALUE_BYTES_MAX, NULL,      \
      "maximum size of a value")                                                                   \
    X(AUTO_SIZE, memory_budget, engine.memory_budget_bytes, "auto", CONFIG_MIB(4),                 \
      CONFIG_GIB(1024), NULL,                                                                      \
      "memory limit of the store; auto: the sum of memtables, cache and queue")                    \
    X(CHOICE, log_level, log_level, "info", 0, 0, "error|warning|info|debug",                      \
      "lowest level of messages that are logged")                                                  \
    X(CHOICE, log_format, log_format, "text", 0, 0, "text|json", "format of log lines")            \
    X(CHOICE, request_log, request_log, "slow", 0, 0, "none|slow|writes|all",                      \
      "which requests are logged; each choice includes those before it")                           \
    X(OPTIONAL_TEXT, cluster, cluster, "none", 0, 0, NULL,                                         \
      "name of the cluster that this node belongs to; none: a single node")                        \
    X(OPTIONAL_TEXT, node_name, node_name, "none", 0, 0, NULL, "name of this node in the cluster") \
    X(OPTIONAL_TEXT, cluster_join, cluster_join, "none", 0, 0, NULL,                               \
      "some of the cluster's machines: HOST[:PORT], separated by commas")                          \
    X(OPTIONAL_TEXT, etcd_endpoints, etcd_endpoints, "none", 0, 0, NULL,                           \
      "URLs of an etcd that you run, nearest first; none: varved runs its own")                    \
    X(BOOL, cluster_create, cluster_create, "false", 0, 0, NULL,                                   \
      "with etcd_endpoints: create the cluster if it does not exist in etcd yet")                  \
    X(OPTIONAL_TEXT, etcd_ca_file, etcd_ca_file, "none", 0, 0, NULL,                               \
      "PEM file with the CA of etcd's certificates; none: the system's")                           \
    X(OPTIONAL_TEXT, etcd_cert_file, etcd_cert_file, "none", 0, 0, NULL,                           \
      "PEM file with this node's client certificate for etcd")                                     \
    X(OPTIONAL_TEXT, etcd_key_file, etcd_key_file, "none", 0, 0, NULL,                             \
      "PEM file with the private key of etcd_cert_file")                                           \
    X(OPTIONAL_TEXT, peer_url, peer_url, "none", 0, 0, NULL,                                       \
      "URL at which other nodes reach this one; required in a cluster")                            \
    X(OPTIONAL_TEXT, peer_ca_file, peer_ca_file, "none", 0, 0, NULL,                               \
      "PEM file with the CA of other nodes' certificates; none: the system's")                     \
    X(OPTIONAL_TEXT, peer_token_file, peer_token_file, "none", 0, 0, NULL,                         \
      "file with a token that has the peer scope, for requests to other nodes")                    \
    X(MILLISECONDS, cluster_timeout, cluster_timeout_ms, "5s", 300, 3600000, NULL,                 \
      "how long a request waits for etcd's log")                                                   \
    X(SIZE, etcd_keep_bytes, etcd_keep_bytes, "256MiB", CONFIG_KIB(64), CONFIG_GIB(64), NULL,      \
      "how much of its log etcd keeps for a node that is behind")                                  \
    X(AUTO_SIZE, etcd_entry_bytes, etcd_entry_bytes, "auto", CONFIG_KIB(64), CONFIG_KIB(256),      \
      NULL, "maximum size of an entry of etcd's log; auto: depends on available memory")           \
    X(BOOL, etcd_shares_disk, etcd_shares_disk, "false", 0, 0, NULL,                               \
      "with etcd_endpoints: leave room for etcd on the disk of data_dir")                          \
    X(AUTO_COUNT, http_threads, http_threads, "auto", 1, CONFIG_LOOPS_MAX, NULL,                   \
      "number of event loops; auto: one per two cores, within memory and file limits")             \
    X(AUTO_COUNT, max_connections, max_connections, "auto", 1, CONFIG_CONNECTIONS_MAX, NULL,       \
      "connections beyond this number get a 503; auto: 4096, or fewer with little memory")         \
    X(COUNT, max_streams, max_streams, "64", 1, 100000, NULL,                                      \
      "limit on concurrent streams, and separately on other long scans; extra requests wait")      \
    X(MILLISECONDS, stream_timeout, stream_timeout_ms, "1h", 100, 604800000, NULL,                 \
      "maximum duration of a scan, or of a stream after its first byte")                           \
    X(MILLISECONDS, stream_idle, stream_idle_ms, "30s", 100, 86400000, NULL,                       \
      "a stream is closed if its client receives nothing for this time")                           \
    X(AUTO_SIZE, bodies_in_flight_bytes, bodies_in_flight_bytes, "auto", CONFIG_KIB(1),            \
      CONFIG_GIB(64), NULL, "memory for all large request bodies; auto: up to 256MiB")             \
    X(AUTO_SIZE, responses_in_flight_bytes, responses_in_flight_bytes, "auto", CONFIG_KIB(1),      \
      CONFIG_GIB(64), NULL, "memory for all large responses; auto: up to 256MiB")                  \
    X(MILLISECONDS, header_timeout, header_timeout_ms, "10s", 100, 3600000, NULL,                  \
      "time limit for receiving a request's header")                                               \
    X(SIZE, body_min_rate, body_min_rate, "1KiB", 0, CONFIG_GIB(1), NULL,                          \
      "minimum bytes per second for request bodies and large responses; 0: no minimum")            \
    X(SIZE, response_min_rate, response_min_rate, "64KiB", 0, CONFIG_GIB(1), NULL,                 \
      "minimum bytes per second for a client that other requests are waiting for; 0: no minimum")  \
    X(MILLISECONDS, idle_timeout, idle_timeout_ms, "75s", 100, 86400000, NULL,                     \
      "a connection without a request is closed after this time")                                  \
    X(MILLISECONDS, request_timeout, request_timeout_ms, "1m", 100, 86400000, NULL,                \
      "time limit for receiving a request's body after its header")                                \
    X(MILLISECONDS, slow_request, slow_request_ms, "1s", 1, 86400000, NULL,                        \
      "a request that takes longer than this counts as slow for request_log")                      \
    X(MILLISECONDS, drain_delay, drain_delay_ms, "1s", 0, 3600000, NULL,                           \
      "on SIGTERM: time between reporting not ready and closing the listener")                     \
    X(MILLISECONDS, drain_timeout, drain_timeout_ms, "7s", 0, 3600000, NULL,                       \
      "on SIGTERM: time limit for requests in flight")                                             \
    X(AUTO_SIZE, memtable_bytes, engine.memtable_bytes, "auto", CONFIG_KIB(64), CONFIG_GIB(4),     \
      NULL, "size at which a memtable is flushed to a table file; auto: up to 64MiB")              \
    X(COUNT, memtable_entries, engine.memtable_entries, "500000", 1, 1000000000, NULL,             \
      "number of entries at which a memtable is flushed")                                          \
    X(COUNT, max_memtables, engine.max_memtables, "4", 2, 64, NULL,                                \
      "maximum number of memtables, including those waiting to be flushed")                        \
    X(AUTO_SIZE, block_cache_bytes, engine.block_cache_bytes, "auto", CONFIG_MIB(1),               \
      CONFIG_GIB(1024), NULL,                                                                      \
      "cache for data, index and filter blocks; auto: depends on available memory")                \
    X(SIZE, block_bytes, engine.block_bytes, "4KiB", CONFIG_KIB(1), CONFIG_MIB(1), NULL,           \
      "approximate size of a data block in a table file")                                          \
    X(SIZE, table_bytes, engine.table_bytes, "64MiB", CONFIG_KIB(64), CONFIG_GIB(4), NULL,         \
      "approximate size of a table file")                                                          \
    X(COUNT, block_restart_interval, engine.block_restart_interval, "16", 1, 256, NULL,            \
      "interval of the sparse index within a block, in keys")                                      \
    X(COUNT, bloom_bits_per_key, engine.bloom_bits_per_key, "10", 0, 32, NULL,                     \
      "Bloom filter bits per key; 0: no filters")                                                  \
    X(CHOICE, compression, engine.compression, "lz4", 0, 0, "none|lz4|zstd",                       \
      "compression of tables above the last level")                                                \
    X(CHOICE, compression_bottom, engine.compression_bottom, "lz4", 0, 0, "none|lz4|zstd",         \
      "compression of tables in the last level, where most of the data is")                        \
    X(AUTO_COUNT, max_open_tables, engine.max_open_tables, "auto", 16, 100000, NULL,               \
      "table files that are kept open; auto: depends on the limit on open files")                  \
    X(CHOICE, compaction, engine.compaction, "tiered", 0, 0, "tiered|leveled",                     \
      "tiered writes less, leveled needs less disk space")                                         \
    X(COUNT, level0_trigger, engine.level0_trigger, "4", 2, 64, NULL,                              \
      "number of flushed tables at which a compaction starts")                                     \
    X(COUNT, level0_stop, engine.level0_stop, "24", 3, 1024, NULL,                                 \
      "number of flushed tables at which writes stall; must exceed level0_trigger")                \
    X(COUNT, max_levels, engine.max_levels, "7", 2, VARVE_LEVELS_MAX, NULL, "number of levels")    \
    X(COUNT, level_multiplier, engine.level_multiplier, "10", 2, 100, NULL,                        \
      "size ratio of each level to the one above")                                                 \
    X(AUTO_COUNT, compaction_workers, engine.compaction_workers, "auto", 1,                        \
      VARVE_COMPACTION_WORKERS_MAX, NULL,                                                          \
      "maximum number of concurrent compactions; auto: one per four cores")

/* Settings that a reload can change. All others need a restart. */
#define CONFIG_RELOAD_MAP(X)                                                                       \
    X(log_level)                                                                                   \
    X(request_log)                                                                                 \
    X(slow_request)                                                                                \
    X(console)                                                                                     \
    X(server_names)                                                                                \
    X(cache)                                                                                       \
    X(cors_origins)                                                                                \
    X(max_connections)                                                                             \
    X(max_streams)                                                                                 \
    X(stream_timeout)                                                                              \
    X(stream_idle)                                                                                 \
    X(max_body_bytes)                                                                              \
    X(bodies_in_flight_bytes)                                                                      \
    X(responses_in_flight_bytes)                                                                   \
    X(header_timeout)                                                                              \
    X(body_min_rate)                                                                               \
    X(response_min_rate)                                                                           \
    X(idle_timeout)                                                                                \
    X(request_timeout)                                                                             \
    X(drain_delay)                                                                                 \
    X(drain_timeout)

enum config_place {
#define CONFIG_PLACE(kind, name, member, standard, least, most, choices, help) CONFIG_AT_##name,
    CONFIG_MAP(CONFIG_PLACE)
#undef CONFIG_PLACE
        CONFIG_FIELD_COUNT
};

struct config_field {
    const char *name;
    enum config_kind kind;
    size_t offset;            /* offset of the member in struct service_config */
    const char *default_text; /* in the format of config_field_format */
    uint64_t least, most;     /* minimum and maximum of a numeric setting */
    const char *choices;      /* CONFIG_CHOICE: "a|b|c" */
    const char *help;
};
extern const struct config_field config_fields[CONFIG_FIELD_COUNT];

#endif
