/* Wakeups, timers and sets, each made of a channel (channel.h).
 *
 * The caller gets the read end. A table maps it to the write end and the state. The channel
 * contains one byte while the object is readable, and is empty otherwise. A set counts its readable
 * members, so nothing has to poll them.
 *
 * One thread fires all timers. It exists only while a timer is open, so a program that has closed
 * its clients can unload the library. It takes no mutex but that of the table, and therefore
 * reports an expired lease even if a client hangs.
 *
 * A forked child shares the pipes with its parent, and has no timer thread. It starts with an empty
 * table, so it never reads or writes an inherited pipe, and closes it like any other descriptor. */
#include "os/poller.h"
#include "os/clock.h"
#include "os/portable/channel.h"
#include "os/process.h"
#include "os/thread.h"
#include <assert.h>
#include <errno.h>
#include <stdlib.h>

/* The timeout of poller_wait excludes suspended time. This bounds the delay of a timer after that.
 */
#define MAX_SLEEP_MS 100

enum kind { KIND_NONE, KIND_WAKEUP, KIND_TIMER, KIND_SET };

struct object {
    enum kind kind;
    int write_fd;
    bool readable;
    int set_fd;     /* the set that contains this object, or -1 */
    int n_readable; /* for a set: its readable members */
    int64_t at_ns;  /* for a timer: when it fires; INT64_MAX if it has or is disarmed */
};

struct timer_thread {
    pthread_t thread;
    int wakeup_fd;
    int64_t sleeps_until_ns;
};

/* The mutex protects all of this state, and the static functions require it. */
static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static struct object *objects; /* indexed by the read end; freed with the last object */
static int capacity;
static int n_objects;
static int n_timers;
static struct timer_thread *timer_thread; /* NULL if n_timers is 0 */

static void lock_table(void) {
    pthread_mutex_lock(&mutex);
}

static void unlock_table(void) {
    pthread_mutex_unlock(&mutex);
}

/* --- objects --- */

static enum kind kind_of(int fd) {
    return fd >= 0 && fd < capacity ? objects[fd].kind : KIND_NONE;
}

static bool reserve_object(int fd) {
    if (fd < capacity) return true;

    int new_capacity = 2 * fd;
    struct object *larger = reallocarray(objects, (size_t)new_capacity, sizeof *objects);
    if (!larger) return false;

    objects = larger;
    while (capacity < new_capacity)
        objects[capacity++] = (struct object){.kind = KIND_NONE};
    return true;
}

static int open_object(enum kind kind) {
    int fd, write_fd;
    if (!channel_open(&fd, &write_fd)) return -1;
    if (!reserve_object(fd)) {
        channel_close(fd);
        channel_close(write_fd);
        errno = ENOMEM;
        return -1;
    }

    objects[fd] =
        (struct object){.kind = kind, .write_fd = write_fd, .set_fd = -1, .at_ns = INT64_MAX};
    n_objects++;
    return fd;
}

static void set_readable(int fd, bool readable);

static void count_member(int set_fd, int change) {
    if (kind_of(set_fd) != KIND_SET) return;
    objects[set_fd].n_readable += change;
    set_readable(set_fd, objects[set_fd].n_readable > 0);
}

static void set_readable(int fd, bool readable) {
    struct object *object = &objects[fd];
    if (object->readable == readable) return;
    object->readable = readable;

    if (readable)
        channel_put(fd, object->write_fd);
    else
        channel_take(fd);
    count_member(object->set_fd, readable ? 1 : -1);
}

static void close_object(int fd) {
    struct object *object = &objects[fd];
    if (object->readable) count_member(object->set_fd, -1);
    for (int member = 0; object->kind == KIND_SET && member < capacity; member++)
        if (objects[member].set_fd == fd) objects[member].set_fd = -1;

    channel_close(fd);
    channel_close(object->write_fd);
    *object = (struct object){.kind = KIND_NONE};
    if (--n_objects > 0) return;

    free(objects);
    objects = NULL;
    capacity = 0;
}

/* --- the timer thread --- */

/* Returns the time of the next timer. */
static int64_t fire_due_timers(int64_t now_ns) {
    int64_t next_ns = INT64_MAX;
    for (int fd = 0; fd < capacity; fd++) {
        if (objects[fd].kind != KIND_TIMER) continue;
        if (objects[fd].at_ns <= now_ns) {
            objects[fd].at_ns = INT64_MAX;
            set_readable(fd, true);
        }
        next_ns = min_i64(next_ns, objects[fd].at_ns);
    }
    return next_ns;
}

static void *timer_thread_main(void *data) {
    struct timer_thread *self = data;
    lock_table();
    while (timer_thread == self) {
        int64_t now = clock_now_ns();
        int64_t until_ns = fire_due_timers(now);
        if (until_ns != INT64_MAX) until_ns = min_i64(until_ns, clock_after_ms(now, MAX_SLEEP_MS));
        self->sleeps_until_ns = until_ns;
        set_readable(self->wakeup_fd, false);
        unlock_table();

        struct poll_entry wakeup = {.fd = self->wakeup_fd, .events = POLLER_READ};
        if (poller_wait(&wakeup, 1, clock_poll_ms(now, until_ns)) < 0) clock_sleep_ms(1);
        lock_table();
    }
    unlock_table();
    return NULL;
}

static bool start_timer_thread(void) {
    struct timer_thread *started = calloc(1, sizeof *started);
    if (!started) return false;

    started->wakeup_fd = open_object(KIND_WAKEUP);
    if (started->wakeup_fd >= 0 && thread_start(&started->thread, timer_thread_main, started)) {
        timer_thread = started;
        return true;
    }

    int errnum = errno;
    if (started->wakeup_fd >= 0) close_object(started->wakeup_fd);
    free(started);
    errno = errnum;
    return false;
}

/* Unlocks the table, so the next timer can start another thread before this one has ended. */
static void stop_timer_thread(void) {
    struct timer_thread *stopped = timer_thread;
    timer_thread = NULL;
    set_readable(stopped->wakeup_fd, true);

    unlock_table();
    thread_join(stopped->thread);
    lock_table();

    close_object(stopped->wakeup_fd);
    free(stopped);
}

/* --- fork --- */

/* The table is not locked for a fork. A module registers its handlers after the library, so it
 * would lock its table before the clients, which is the wrong order. If another thread was using
 * the table, the child abandons it instead, and keeps the write ends until it calls exec. */
static void reset_in_child(void) {
    if (pthread_mutex_trylock(&mutex) == 0) {
        for (int fd = 0; fd < capacity; fd++)
            if (objects[fd].kind != KIND_NONE) channel_close(objects[fd].write_fd);
        if (timer_thread) channel_close(timer_thread->wakeup_fd);
        free(timer_thread);
        free(objects);
        unlock_table();
    }

    pthread_mutex_init(&mutex, NULL);
    objects = NULL;
    timer_thread = NULL;
    capacity = n_objects = n_timers = 0;
}

__attribute__((constructor)) static void watch_forks(void) {
    process_on_fork(NULL, NULL, reset_in_child);
}

/* --- the interface --- */

void poller_close(int *fd) {
    if (*fd < 0) return;

    lock_table();
    enum kind kind = kind_of(*fd);
    if (kind != KIND_NONE) close_object(*fd);
    if (kind == KIND_TIMER && --n_timers == 0) stop_timer_thread();
    unlock_table();

    if (kind == KIND_NONE) channel_close(*fd);
    *fd = -1;
}

static int lock_and_open(enum kind kind) {
    lock_table();
    int fd = open_object(kind);
    if (fd >= 0 && kind == KIND_TIMER) {
        if (timer_thread || start_timer_thread()) {
            n_timers++;
        } else {
            close_object(fd);
            fd = -1;
        }
    }
    unlock_table();
    return fd;
}

int poller_open_wakeup(void) {
    return lock_and_open(KIND_WAKEUP);
}

void poller_signal(int wakeup_fd) {
    lock_table();
    if (kind_of(wakeup_fd) == KIND_WAKEUP) set_readable(wakeup_fd, true);
    unlock_table();
}

void poller_drain(int wakeup_fd) {
    lock_table();
    if (kind_of(wakeup_fd) == KIND_WAKEUP) set_readable(wakeup_fd, false);
    unlock_table();
}

int poller_open_timer(void) {
    return lock_and_open(KIND_TIMER);
}

void poller_arm_timer(int timer_fd, int64_t at_ns) {
    lock_table();
    if (kind_of(timer_fd) == KIND_TIMER) {
        bool is_due = at_ns <= clock_now_ns();
        objects[timer_fd].at_ns = is_due ? INT64_MAX : at_ns;
        set_readable(timer_fd, is_due);
        if (objects[timer_fd].at_ns < timer_thread->sleeps_until_ns)
            set_readable(timer_thread->wakeup_fd, true);
    }
    unlock_table();
}

void poller_fire_timer(int timer_fd) {
    poller_arm_timer(timer_fd, INT64_MIN);
}

int poller_open_set(void) {
    return lock_and_open(KIND_SET);
}

bool poller_add_input(int set_fd, int fd) {
    if (set_fd < 0 || fd < 0) return false;

    lock_table();
    assert(kind_of(set_fd) == KIND_SET);
    assert((kind_of(fd) == KIND_WAKEUP || kind_of(fd) == KIND_TIMER) && objects[fd].set_fd < 0);
    objects[fd].set_fd = set_fd;
    if (objects[fd].readable) count_member(set_fd, 1);
    unlock_table();
    return true;
}
