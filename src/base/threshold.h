/*
 * base/threshold.h: constants that some builds of the tests make tiny, so that a short run reaches
 * the code beyond them. See the READMEs of tests/simulation and tests/server/forced.
 */
#ifndef BASE_THRESHOLD_H
#define BASE_THRESHOLD_H

/* `normal` in all other builds. Both values must give correct results; `tiny` may be slow. */
#ifdef VARVE_TINY_THRESHOLDS
#define THRESHOLD(normal, tiny) ((typeof(normal))(tiny))
#else
#define THRESHOLD(normal, tiny) (normal)
#endif

#endif
