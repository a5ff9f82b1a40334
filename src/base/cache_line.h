/* base/cache_line.h: the size of a processor's cache line, for prefetches and padding. */
#ifndef BASE_CACHE_LINE_H
#define BASE_CACHE_LINE_H

#define CACHE_LINE_BYTES 64u

/* Prevents false sharing: the struct members before and after it are never in one cache line,
 * whatever the alignment of the struct. */
struct cache_line_pad {
    char unused[CACHE_LINE_BYTES];
};

#endif
