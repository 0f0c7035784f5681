/* Lua scripts that embed.py compiles into a backend. NAME.lua becomes script_NAME for Redis and
 * redlock_script_NAME for Redlock, so that both backends can be linked into one library. */
#ifndef PAWL_NET_RESP_SCRIPT_H
#define PAWL_NET_RESP_SCRIPT_H

#define RESP_SHA_LEN 40

struct resp_script {
    char sha[RESP_SHA_LEN + 1];
    unsigned bit; /* Unique within a backend, for tracking which scripts a server has loaded. */
    const char *text;
};

extern const struct resp_script script_acquire;
extern const struct resp_script script_break;
extern const struct resp_script script_release;
extern const struct resp_script script_renew;
extern const struct resp_script script_tokens;
#endif
