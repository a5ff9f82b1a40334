/* varve-bench: compares varve with LevelDB, RocksDB and LMDB, with the same workloads. */
#include <stdio.h>
#include <stdlib.h>

#include "base/crc32c.h"
#include "bench.h"
#include "os/memory/heap.h"
#include "programs/common/print_line.h"

#define EXIT_USAGE 2

static int print_help(void)
{
    struct buf text = {0};
    enum varve_status status = bench_options_help(&text);
    bool printed = status == VARVE_OK && fwrite(text.data, 1, text.size, stdout) == text.size &&
                   fflush(stdout) == 0;
    buf_deinit(&text);
    return printed ? EXIT_SUCCESS : EXIT_FAILURE;
}

/* Prints the error, and returns `exit_status`. */
static int print_error(const struct varve_error *error, int exit_status)
{
    print_line(stderr, "varve-bench: %s%s%s", error->path, error->path[0] != '\0' ? ": " : "",
               error->text);
    return exit_status;
}

int main(int count, char **arguments)
{
    struct bench_options options = {0};
    struct varve_error error = {0};
    if (bench_options_parse(count, arguments, &options, &error) != VARVE_OK)
        return print_error(&error, EXIT_USAGE);
    if (options.help)
        return print_help();
    if (options.engine == &engine_varve) /* tune malloc as varved does, only for varve */
        heap_set_up(/* arenas */ 4, /* keep_large_buffers */ false);
    if (options.software_crc)
        crc32c_use_software();
    if (bench_run(&options, stdout, &error) != VARVE_OK)
        return print_error(&error, EXIT_FAILURE);
    if (ferror(stdout) != 0 || fclose(stdout) != 0) {
        fprintf(stderr, "varve-bench: cannot write the output\n");
        return EXIT_FAILURE;
    }
    return EXIT_SUCCESS;
}
