/* Intrusive doubly linked lists. <sys/queue.h> is not used, because musl lacks it.
 *
 * A zeroed list is empty. `link` is the name of
 * the item's LIST_LINK member. The macros may evaluate their arguments more than once. */
#ifndef PAWL_BASE_LIST_H
#define PAWL_BASE_LIST_H
#include <stddef.h>

/* Returns the struct that contains `member`, given a pointer to that member. */
#define container_of(pointer, type, member)                                                        \
    ((type *)(void *)((char *)(pointer) - offsetof(type, member)))

/* `tag` is the struct tag of the items. */
#define LIST_OF(tag)                                                                               \
    struct {                                                                                       \
        struct tag *first;                                                                         \
        struct tag *last;                                                                          \
    }
#define LIST_LINK(tag)                                                                             \
    struct {                                                                                       \
        struct tag *next;                                                                          \
        struct tag *previous;                                                                      \
    }

#define list_is_empty(list) ((list)->first == NULL)
#define list_first(list) ((list)->first)
#define list_next(item, link) ((item)->link.next)

/* Empties the list without accessing its items. */
#define list_reset(list) ((list)->first = (list)->last = NULL)

/* The two pointers that lead to an item, from its neighbors or from the list. */
#define LIST_FORWARD_POINTER(list, item, link)                                                     \
    (*((item)->link.previous ? &(item)->link.previous->link.next : &(list)->first))
#define LIST_BACKWARD_POINTER(list, item, link)                                                    \
    (*((item)->link.next ? &(item)->link.next->link.previous : &(list)->last))

#define LIST_INSERT_BETWEEN(list, item, link, before, after)                                       \
    do {                                                                                           \
        (item)->link.previous = (before);                                                          \
        (item)->link.next = (after);                                                               \
        LIST_FORWARD_POINTER(list, item, link) = (item);                                           \
        LIST_BACKWARD_POINTER(list, item, link) = (item);                                          \
    } while (0)

#define list_prepend(list, item, link) LIST_INSERT_BETWEEN(list, item, link, NULL, (list)->first)
#define list_append(list, item, link) LIST_INSERT_BETWEEN(list, item, link, (list)->last, NULL)

/* The item must be in the list. */
#define list_remove(list, item, link)                                                              \
    do {                                                                                           \
        LIST_BACKWARD_POINTER(list, item, link) = (item)->link.previous;                           \
        LIST_FORWARD_POINTER(list, item, link) = (item)->link.next;                                \
    } while (0)

/* Declares `item` and visits the items in order. */
#define list_for_each(item, list, link)                                                            \
    for (__typeof__(*list_first(list)) *item = list_first(list); item; item = list_next(item, link))

/* Like list_for_each, but the body may remove or free the current item. */
#define list_for_each_safe(item, list, link)                                                       \
    for (__typeof__(*list_first(list)) *item = list_first(list), *item##_next;                     \
         item && (item##_next = list_next(item, link), 1); item = item##_next)
#endif
