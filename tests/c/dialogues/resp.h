/* Scripted Redis servers, whose host names are A, B and so on.
 *
 * A request is shown with its script's name, the names of its locks, and its values. An input names
 * servers, and then either answers the oldest request of each or changes their links:
 *
 *     AB G5           a string
 *     A :5            an integer
 *     A nil
 *     A -ERR_text     an error; an underscore stands for a space
 *     A :1 :0         two replies
 *     A [ :5 text ]   an array
 *     A cut           closes the link
 *     A down          closes the link, and refuses new ones until `A up` */
#ifndef PAWL_TESTS_DIALOGUES_RESP_H
#define PAWL_TESTS_DIALOGUES_RESP_H
#include "net/resp/script.h"
#include "tests/c/dialogues/dialogue.h"

/* Each program defines this table, which ends with NULL. */
extern const struct named_script {
    const char *name;
    const struct resp_script *script;
} scripts[];

/* Each program defines this function. It returns the automatic reply to a command, or NULL. */
const char *automatic_reply(const char *command, const char *run_id);

bool scripted_read_requests(void);
void scripted_reply(char *line);
void scripted_clean_up(void);
#endif
