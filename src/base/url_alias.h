/* Translates the URLs of other clients and frameworks into pawl's own spelling. */
#ifndef PAWL_BASE_URL_ALIAS_H
#define PAWL_BASE_URL_ALIAS_H
#include "base/url.h"

/* Returns whether `text` matches one of the shell patterns, which are separated by spaces. Case is
 * ignored. */
bool url_matches(const char *patterns, const char *text);

/* Returns the text after a prefix that only names an API, such as "jdbc:". */
const char *url_skip_api_prefix(const char *text);

/* Returns pawl's scheme if the URL starts with one of its aliases, and NULL otherwise. */
const char *url_scheme_alias(const char *text);

/* Recognizes connection strings that cannot be translated. Returns PAWL_EINVALID with the right
 * spelling for those, and PAWL_OK for any other text. */
int url_reject_foreign_form(const char *text, pawl_error *error);

/* Stores the URL in pawl's spelling in *ret, which the caller erases and frees. Stores NULL if the
 * URL has that spelling already. Returns PAWL_EINVALID for a setting that pawl cannot apply. */
int url_translate(const struct url *url, char **ret, pawl_error *error);
#endif
