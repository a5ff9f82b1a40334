/* Text goes to standard error, like the progress line. JSON goes to standard output. */
#include "programs/cli/import/summary.h"

static json_t *count_or_null(uint64_t count, bool is_known)
{
    return is_known ? tree_uint(count) : json_null();
}

static enum varve_status print_json(const struct cli *cli, const struct summary *summary,
                                    enum cli_exit result)
{
    const bool is_known = !summary->is_upper_bound;
    json_t *tree = json_object();
    tree_set(&tree, "written", count_or_null(summary->written, is_known));
    tree_set(&tree, "kept", count_or_null(summary->kept, is_known));
    tree_set(&tree, "expired", tree_uint(summary->expired));
    tree_set(&tree, "duplicates", tree_uint(summary->duplicates));
    tree_set(&tree, "complete", json_boolean(result == CLI_OK));
    tree_set(&tree, "dry_run", json_boolean(GIVEN(cli, dry_run)));
    tree_set(&tree, "bad", tree_uint(summary->bad));
    tree_set(&tree, "replaced", count_or_null(summary->replaced, summary->is_looked_up));
    tree_set(&tree, "revision_before",
             count_or_null(summary->first_revision - 1, summary->first_revision > 0));
    return output_tree(tree);
}

/* Prints a part of the summary line, such as ", 2 duplicates replaced". */
static void print_count(uint64_t count, const char *noun, const char *rest)
{
    fprintf(stderr, ", %" PRIu64 " %s%s %s", count, noun, plural_s(count), rest);
}

static void print_text(const struct cli *cli, const struct summary *summary, enum cli_exit result)
{
    for (size_t i = 0; i < SUMMARY_SAMPLES && summary->samples[i][0] != '\0'; i++)
        fprintf(stderr, "%s  %s\n", i == 0 ? "sample keys:\n" : "", summary->samples[i]);

    fprintf(stderr, "%s%" PRIu64 " key%s %s", summary->is_upper_bound ? "at most " : "",
            summary->written, plural_s(summary->written),
            summary->is_plan ? "would be written" : "written");
    if (result == CLI_UNKNOWN)
        fprintf(stderr, ", and perhaps more");
    if (summary->is_looked_up && !GIVEN(cli, if_absent))
        fprintf(stderr, " (%" PRIu64 " new, %" PRIu64 " replaced)",
                summary->written - summary->replaced, summary->replaced);
    if (GIVEN(cli, if_absent) && (summary->is_looked_up || !GIVEN(cli, dry_run)))
        print_count(summary->kept, "existing one", "kept");
    if (summary->expired > 0)
        print_count(summary->expired, "expired one", "skipped");
    if (summary->duplicates > 0)
        print_count(summary->duplicates, "duplicate", "replaced");
    if (summary->bad > 0)
        print_count(summary->bad, "bad record", GIVEN(cli, rejects) ? "skipped" : "found");

    const bool has_stopped = result != CLI_OK && result != CLI_CONDITION;
    const char *good = summary->bad > 0 ? "other " : "";
    if (has_stopped && summary->last_element > 0)
        fprintf(stderr, "; all %sup to record %" PRIu64 " are imported",
                summary->bad > 0 ? "others " : "", summary->last_element);
    else if (has_stopped && summary->last_line > 0)
        fprintf(stderr, "; all %srecords up to line %" PRIu64 " are imported", good,
                summary->last_line);
    fputc('\n', stderr);

    if (summary->is_plan && summary->bad > 0 && !GIVEN(cli, rejects))
        fprintf(stderr, "a bad record stops the import; fix each one, or use --rejects FILE\n");
    if (summary->first_revision > 0)
        fprintf(stderr, "the revision before the import is %" PRIu64 "\n",
                summary->first_revision - 1);
}

enum cli_exit summary_print(const struct cli *cli, const struct summary *summary,
                            enum cli_exit result)
{
    if (!GIVEN(cli, json)) {
        print_text(cli, summary, result);
        return result;
    }
    const enum varve_status status = print_json(cli, summary, result);
    return result != CLI_OK ? result : output_exit_status(status);
}
