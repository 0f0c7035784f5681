/* pg_conninfo.h: converts a pawl URL to a libpq connection string. bench/c uses it too. */
#ifndef PAWL_NET_PG_CONNINFO_H
#define PAWL_NET_PG_CONNINFO_H

/* `rest` is the URL after "scheme:". The caller frees the result. Returns NULL if out of memory. */
char *conninfo_from_url(const char *rest);
#endif
