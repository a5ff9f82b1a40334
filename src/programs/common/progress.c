/* The line is drawn again in place, at most every DRAW_MS. */
#include "programs/common/progress.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/minmax.h"
#include "os/clock.h"

#define DRAW_MS 100u
#define MIB 1048576.0
#define BAR_WIDTH 10 /* so that the line fits into 80 columns */
#define ERASE_REST_OF_LINE "\033[K"

bool progress_is_wanted(bool has_output)
{
    return isatty(STDERR_FILENO) == 1 && !(has_output && isatty(STDOUT_FILENO) == 1);
}

void progress_begin(struct progress *progress, const char *what, bool has_output, uint64_t total)
{
    *progress = (struct progress){
        .what = what,
        .total = total,
        .begun_ms = monotonic_ms(),
        .is_shown = progress_is_wanted(has_output),
    };
}

void progress_begin_bytes(struct progress *progress, const char *phase, uint64_t total)
{
    progress_begin(progress, phase, /* has_output */ false, total);
    progress->is_bytes = true;
}

/* Overwrites the line with the count and the rate so far. If the total is known, a bar and the time
 * left come first. */
static void draw(struct progress *progress, uint64_t now_ms)
{
    const uint64_t elapsed_ms = now_ms - progress->begun_ms + 1; /* never 0 */
    fputc('\r', stderr);
    if (progress->is_bytes)
        fprintf(stderr, "%s: ", progress->what);
    if (progress->total != 0) {
        const uint64_t percent = min_u64(progress->done * 100 / progress->total, 100);
        char bar[BAR_WIDTH + 1] = "";
        memset(bar, '.', BAR_WIDTH);
        memset(bar, '#', percent * BAR_WIDTH / 100);
        fprintf(stderr, "[%s] %3" PRIu64 " %%  ", bar, percent);
    }
    if (progress->total != 0 && progress->done != 0) {
        const double left = (double)left_of(progress->total, progress->done);
        const uint64_t seconds =
            (uint64_t)(left / (double)progress->done * (double)elapsed_ms / 1000);
        fprintf(stderr, "%" PRIu64 ":%02" PRIu64 " left  ", seconds / 60, seconds % 60);
    }

    const uint64_t rate = progress->done * 1000 / elapsed_ms;
    if (progress->is_bytes)
        fprintf(stderr, "%.1f MiB, %.1f MiB/s" ERASE_REST_OF_LINE, (double)progress->done / MIB,
                (double)rate / MIB);
    else
        fprintf(stderr, "%" PRIu64 " %s, %" PRIu64 "/s" ERASE_REST_OF_LINE, progress->done,
                progress->what, rate);
    fflush(stderr);
    progress->drawn_ms = now_ms;
}

void progress_set(struct progress *progress, uint64_t done)
{
    progress->done = done;
    if (!progress->is_shown)
        return;
    uint64_t now_ms = monotonic_ms();
    if (now_ms - progress->drawn_ms >= DRAW_MS)
        draw(progress, now_ms);
}

void progress_clear_line(void)
{
    if (progress_is_wanted(/* has_output */ false))
        fputs("\r" ERASE_REST_OF_LINE, stderr);
}

void progress_erase(struct progress *progress)
{
    if (progress->is_shown && progress->drawn_ms != 0)
        progress_clear_line();
    progress->drawn_ms = 0;
}

void progress_end(struct progress *progress)
{
    if (!progress->is_shown)
        return;
    draw(progress, monotonic_ms());
    fputc('\n', stderr);
}
