/* holder_info.h: what a holder says of itself for who: one line of text, the form of URL
 * parameters, at most 255 bytes: "host=web1&pid=4711&user=ana&command=backup&label=nightly%20run".
 * Never arguments, never secrets. */
#ifndef PAWL_BASE_HOLDER_INFO_H
#define PAWL_BASE_HOLDER_INFO_H
#include "pawl.h"

#define HOLDER_INFO_SIZE 256

/* Of this process; label may be NULL; pid 0: its own. Names too long are cut. */
void holder_info_encode(const char *label, int64_t pid, char ret[HOLDER_INFO_SIZE]);

struct holder_info {
    struct url_param *params;
    size_t n;
};
/* Takes text apart into the string fields and the pid of *entry; what is absent stays NULL or 0.
 * Free with holder_info_free after the entry was used. Text that is not of the form yields an entry
 * with nothing known. */
void holder_info_parse(const char *text, struct holder_info *ret, pawl_entry *entry);
void holder_info_free(struct holder_info *holder_info);
/* For people: "backup (pid 4711, ana@web1)"; "another program" if nothing is known. */
void holder_info_describe(const char *text, char *ret, size_t size);
#endif
