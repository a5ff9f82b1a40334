/*
 * service/http/response.h: sends the response that a handler has set, counts it, and writes its
 * lines in the log. For the event loop's thread only.
 */
#ifndef SERVICE_HTTP_RESPONSE_H
#define SERVICE_HTTP_RESPONSE_H

#include <microhttpd.h>

#include "service/http/exchange.h"

/* Passes the response, or the problem, to libmicrohttpd. The exchange owns the body and must keep
 * it until it has been sent. MHD_NO closes the connection without a response. */
enum MHD_Result response_send(struct exchange *exchange);
/* Refuses a request whose header is so large that libmicrohttpd may have no memory left for a
 * response header. Returns MHD_NO. */
enum MHD_Result response_refuse_directly(struct exchange *exchange);
/* Sends a 400 in the middle of a body, where libmicrohttpd accepts no response. The caller must
 * close the connection. */
void response_refuse_unreadable_body(struct exchange *exchange);
/* Sends the problem in the middle of a body. Returns MHD_NO. */
enum MHD_Result response_refuse_amid_body(struct exchange *exchange);
/* Counts the request in the metrics, and logs it if the settings ask for that. The functions above
 * call it, except for the stream of a scan, which is recorded at its end. */
void response_record(struct exchange *exchange);

#endif
