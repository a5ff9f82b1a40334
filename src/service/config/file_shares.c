/*
 * Some descriptors are reserved for the WAL, the manifest, compaction outputs, backups and the
 * event loops. Tables and connections share the rest. Tables get whatever connections do not need,
 * and at least half, but never more than their configured limit.
 */
#include "service/config/file_shares.h"

#include "base/minmax.h"

#define BESIDE_LEAST 40u
#define BESIDE_MOST 256u
#define FILES_A_LOOP 5u
#define TABLES_LEAST 16u /* smallest valid max_open_tables */

struct file_shares file_shares_divide(size_t files, size_t loops, size_t connections, size_t tables)
{
    const size_t beside =
        max_u64(min_u64(files / 4, BESIDE_MOST), BESIDE_LEAST + FILES_A_LOOP * loops);
    const size_t rest = left_of(files, beside);
    const size_t left = left_of(rest, connections + FILE_SHARES_REFUSED);
    const size_t granted = max_u64(min_u64(tables, max_u64(left, rest / 2)), TABLES_LEAST);
    return (struct file_shares){
        .tables = granted,
        .connections = max_u64(left_of(rest, granted), 2),
    };
}

size_t file_shares_served(size_t files, size_t asked)
{
    if (files == 0)
        return asked;
    return min_u64(asked, files - min_u64(FILE_SHARES_REFUSED, files / 2));
}

size_t file_shares_refused(size_t files, size_t served)
{
    return files == 0 ? FILE_SHARES_REFUSED : min_u64(FILE_SHARES_REFUSED, left_of(files, served));
}
