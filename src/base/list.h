/* Intrusive doubly linked lists, built on the tail queues of <sys/queue.h>.
 *
 * A zeroed list is empty. A list must not be moved after its first insertion. `link` is the name of
 * the item's LIST_LINK member. The macros may evaluate their arguments more than once. */
#ifndef PAWL_BASE_LIST_H
#define PAWL_BASE_LIST_H
#include <stddef.h>
#include <sys/queue.h>

/* Returns the struct that contains `member`, given a pointer to that member. */
#define container_of(pointer, type, member)                                                        \
    ((type *)(void *)((char *)(pointer)-offsetof(type, member)))

/* `tag` is the struct tag of the items. */
#define LIST_OF(tag) TAILQ_HEAD(, tag)
#define LIST_LINK(tag) TAILQ_ENTRY(tag)

#define list_is_empty(list) TAILQ_EMPTY(list)
#define list_first(list) TAILQ_FIRST(list)
#define list_next(item, link) TAILQ_NEXT(item, link)

/* Empties the list without accessing its items. */
#define list_reset(list) TAILQ_INIT(list)

#define list_prepend(list, item, link) TAILQ_INSERT_HEAD(list, item, link)
#define list_append(list, item, link)                                                              \
    do {                                                                                           \
        if (list_is_empty(list)) list_reset(list);                                                 \
        TAILQ_INSERT_TAIL(list, item, link);                                                       \
    } while (0)

/* The item must be in the list. */
#define list_remove(list, item, link) TAILQ_REMOVE(list, item, link)

/* Declares `item` and visits the items in order. */
#define list_for_each(item, list, link)                                                            \
    for (__typeof__(*list_first(list)) *item = list_first(list); item; item = list_next(item, link))

/* Like list_for_each, but the body may remove or free the current item. */
#define list_for_each_safe(item, list, link)                                                       \
    for (__typeof__(*list_first(list)) *item = list_first(list), *item##_next;                     \
         item && (item##_next = list_next(item, link), 1); item = item##_next)
#endif
