/*
 * service/eviction/evictor.h: the evictor, a thread that keeps each cache within its size. It
 * follows the setting `cache`. "Caches" in README.md explains the design. For the main thread.
 */
#ifndef SERVICE_EVICTION_EVICTOR_H
#define SERVICE_EVICTION_EVICTOR_H

#include "service/state/service.h"

struct evictor;

/* Starts the evictor if `*evictor` is NULL and the settings name a cache. The store must be open.
 * A failure is logged; call it again later. */
void evictor_start_if_needed(struct service *service, struct evictor **evictor);

/* Ends the thread. Call it after the event loops have ended, and after the cluster and the store
 * have been told to cancel their writes. Accepts NULL. */
void evictor_free(struct evictor *evictor);

#endif
