/* The table of engines. LevelDB, RocksDB and LMDB are built in if their libraries were found. */
#include "engine.h"

#include <string.h>

static const struct {
    const char *name;
    const struct engine *engine; /* NULL: not built in */
    const char *package;
} engines[] = {
    {"varve", &engine_varve, ""},
#ifdef BENCH_WITH_LEVELDB
    {"leveldb", &engine_leveldb, "libleveldb-dev"},
#else
    {"leveldb", NULL, "libleveldb-dev"},
#endif
#ifdef BENCH_WITH_ROCKSDB
    {"rocksdb", &engine_rocksdb, "librocksdb-dev"},
#else
    {"rocksdb", NULL, "librocksdb-dev"},
#endif
#ifdef BENCH_WITH_LMDB
    {"lmdb", &engine_lmdb, "liblmdb-dev"},
#else
    {"lmdb", NULL, "liblmdb-dev"},
#endif
};

enum varve_status engine_find(const char *name, const struct engine **ret_engine,
                              struct varve_error *ret_error)
{
    for (size_t i = 0; i < ARRAY_COUNT(engines); i++) {
        if (strcmp(name, engines[i].name) != 0)
            continue;
        if (engines[i].engine == NULL)
            return error_set(
                ret_error, VARVE_UNSUPPORTED,
                "the engine %s was not built in: install %s, then run meson setup again", name,
                engines[i].package);
        *ret_engine = engines[i].engine;
        return VARVE_OK;
    }
    return error_set(ret_error, VARVE_NOT_FOUND,
                     "unknown engine %s; use varve, leveldb, rocksdb or lmdb", name);
}
