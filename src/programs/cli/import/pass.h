/*
 * programs/cli/import/pass.h: the state that import.c and report.c share. Not thread safe.
 */
#ifndef PROGRAMS_CLI_IMPORT_PASS_H
#define PROGRAMS_CLI_IMPORT_PASS_H

#include "client/items/item_reader.h"
#include "format/filename.h"
#include "programs/cli/import/loader.h"
#include "programs/cli/import/rejects.h"

/* What the command line asks for. */
struct import {
    struct cli *cli;
    char *path; /* NULL: standard input */
    FILE *file;
    uint64_t file_bytes; /* 0: unknown */
    bool is_directory;
    bool may_pause;      /* it is a pipe or a terminal */
    bool is_checked;     /* true once a first pass has printed the notes about the input */
    size_t value_column; /* as in struct records; the first pass finds it for the second */
    struct key_template key_template;
    struct import_field value_field; /* its name is NULL without --value */
    struct rejects rejects;
    struct buf token_prefix;    /* the memory of loading.token_prefix */
    struct csv_dialect dialect; /* its delimiter is 0 unless --delimiter is given */
    struct loader_options loading;
};

/* One reading of the whole input. */
struct import_pass {
    struct import *import;
    char name[FILENAME_BYTES_MAX]; /* of the file that is being read, for messages */
    struct input input;
    struct records records;
    struct buf key, value;
    struct loader *loader;
    struct progress progress;
    bool is_cut_off;          /* the failure is an empty input, or an export without its end */
    bool seems_binary;        /* the first bytes of the input include a NUL */
    uint64_t bad_records;     /* that were skipped */
    enum cli_exit bad_result; /* the exit status for the first of them */

    /* For exports. Several may follow each other, and each ends with a line that has its count. */
    uint64_t items; /* since the last such line */
    bool has_count; /* there was such a line */
    struct item_reader reader;
};

#endif
