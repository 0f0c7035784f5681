/* script.h: the Lua scripts beside this file, embedded at build time (embed.py). Each says above
 * its text which rule it implements. Called by EVALSHA; a server that does not know one gets the
 * text by EVAL. */
#ifndef PAWL_NET_RESP_SCRIPT_H
#define PAWL_NET_RESP_SCRIPT_H

struct resp_script {
    char sha[41];
    unsigned bit; /* of its own among those of a module */
    const char *text;
};
extern const struct resp_script script_break, script_acquire, script_release, script_renew,
    script_tokens, script_guard;
#endif
