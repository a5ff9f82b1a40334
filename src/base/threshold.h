/*
 * base/threshold.h: constants that one build of the tests makes tiny, so that a short run reaches
 * the code beyond them. See tests/simulation/README.md.
 */
#ifndef BASE_THRESHOLD_H
#define BASE_THRESHOLD_H

/* `normal` in all other builds. Both values must give correct results; `tiny` may be slow. */
#ifdef VARVE_TINY_THRESHOLDS
#define THRESHOLD(normal, tiny) ((__typeof__(normal))(tiny))
#else
#define THRESHOLD(normal, tiny) (normal)
#endif

#endif
