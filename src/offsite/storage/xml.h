/*
 * offsite/storage/xml.h: reads the elements of an XML document, with expat. Thread safe.
 */
#ifndef OFFSITE_STORAGE_XML_H
#define OFFSITE_STORAGE_XML_H

#include <varve/slice.h>

#include "base/status.h"

/* Called at the end of each element. `path` is like /Error/Code, without namespaces. `text` is what
 * stands between the previous tag and this one, with entities decoded. Both are borrowed for the
 * call. Any status but VARVE_OK stops the reading, and xml_read returns it. */
typedef enum varve_status (*xml_element_fn)(void *context, struct varve_slice path,
                                            struct varve_slice text);

/* Parses a whole document, and calls `each` for every element. VARVE_CORRUPT: the document is
 * malformed, incomplete or nested too deeply, or has a DTD; `each` may have been called before that
 * shows. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status xml_read(struct varve_slice xml, xml_element_fn each, void *context);

#endif
