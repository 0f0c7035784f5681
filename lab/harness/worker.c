#include "lab/harness/worker.h"
#include "base/error.h"
#include "os/clock.h"
#include "pawl_guard.h"
#include <errno.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

/* The lock's status. It is in shared memory so that the parent can read it while the worker is
 * paused or after it has died. */
struct worker_shared {
    _Atomic int64_t deadline_ns; /* latest lease deadline, or 0 if there is none */
    _Atomic int64_t lost_ns;     /* time of the loss, or 0 if none was detected */
};

/* --- inside the worker --- */

/* The thread that executes the requests of one struct worker. */
struct caller {
    int sock;
    struct worker_shared *shared;
    bool async;
    int events[2]; /* pipe that carries the results of async calls to this thread */
    pawl_lock *lock;
    void *naive;
    int64_t token;
};

static struct {
    const struct worker_config *config;
    pthread_mutex_t mutex; /* protects each caller's `lock`, which watch_deadlines reads */
    pawl_client *client;
    pawl_error open_error; /* why `client` is NULL */
    struct caller callers[WORKER_MAX_GROUP];
    int n_callers;
} self = {.mutex = PTHREAD_MUTEX_INITIALIZER, .open_error = PAWL_ERROR_INIT};

static void publish_status(const struct caller *caller) {
    struct worker_shared *shared = caller->shared;
    if (!caller->lock || atomic_load(&shared->lost_ns)) return;

    /* Read the clock first, so that a pause cannot extend the published deadline. */
    int64_t now = clock_now_ns();
    int64_t remaining_ms = pawl_remaining_ms(caller->lock);
    int64_t deadline = atomic_load(&shared->deadline_ns);
    if (pawl_check(caller->lock) != PAWL_OK)
        atomic_store(&shared->lost_ns, deadline && deadline < now ? deadline : now);
    else if (remaining_ms != PAWL_FOREVER)
        atomic_store(&shared->deadline_ns, now + remaining_ms * NS_PER_MS);
}

static void *watch_deadlines(void *unused) {
    for (;; poll(NULL, 0, 4)) {
        pthread_mutex_lock(&self.mutex);
        for (int i = 0; i < self.n_callers; i++)
            publish_status(&self.callers[i]);
        pthread_mutex_unlock(&self.mutex);
    }
    return unused;
}

static void set_lock(struct caller *caller, pawl_lock *lock) {
    pthread_mutex_lock(&self.mutex);
    caller->lock = lock;
    atomic_store(&caller->shared->deadline_ns, 0);
    atomic_store(&caller->shared->lost_ns, 0);
    publish_status(caller);
    pthread_mutex_unlock(&self.mutex);
}

static void *dispatch_events(void *unused) {
    pawl_event event = PAWL_EVENT_INIT;
    for (;; clock_wait_fd(pawl_event_fd(self.client), POLLIN, INT64_MAX, -1))
        while (pawl_next_event(self.client, &event)) {
            const struct caller *caller = event.user;
            if (!caller || event.type == PAWL_EVENT_LOST) continue;
            if (write(caller->events[1], &event, sizeof event) != sizeof event) abort();
        }
    return unused;
}

/* Waits for the caller's next event, which must belong to `lock`, and returns its result. */
static int await_result(struct caller *caller, const pawl_lock *lock, pawl_error *error) {
    pawl_event event;
    if (read(caller->events[0], &event, sizeof event) != sizeof event) _exit(1);
    if (event.lock != lock) abort();
    return event.code ? error_set(error, event.code, NULL, "%s", event.message) : PAWL_OK;
}

static int acquire_async(struct caller *caller, const char *name,
                         const pawl_acquire_options *options, pawl_lock **ret_lock,
                         pawl_error *error) {
    pawl_lock *lock;
    int code = pawl_acquire_async(self.client, name, options, caller, &lock, error);
    if (code) return code;

    code = await_result(caller, lock, error);
    if (code)
        pawl_release(lock, 0, NULL);
    else
        *ret_lock = lock;
    return code;
}

static int release_async(struct caller *caller, pawl_lock *lock, pawl_error *error) {
    int code = pawl_release_async(lock, error);
    if (code == PAWL_OK) code = await_result(caller, lock, error);
    pawl_lock_unref(lock);
    return code;
}

static int release_lock(struct caller *caller, pawl_error *error) {
    if (caller->naive) return self.config->naive->release(caller->naive, error);

    pawl_lock *lock = caller->lock;
    if (!lock) return PAWL_OK;

    set_lock(caller, NULL);
    return caller->async ? release_async(caller, lock, error) : pawl_release(lock, 2000, error);
}

static const char *lock_name(const struct worker_request *request) {
    return *request->lock ? request->lock : self.config->lock;
}

static int acquire_with_pawl(struct caller *caller, const struct worker_request *request,
                             pawl_error *error) {
    if (!self.client) {
        error_copy(error, &self.open_error);
        return error->code;
    }
    release_lock(caller, NULL);

    const char *name = lock_name(request);
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    pawl_lock *lock;
    const char *also[WORKER_MAX_NAMES - 1];
    for (int i = 0; i < request->n_also; i++)
        also[i] = request->also[i];

    options.wait_ms = request->wait_ms;
    options.shared = request->shared;
    options.slots = request->slots;
    options.also = also;
    options.n_also = (size_t)request->n_also;
    int code = caller->async ? acquire_async(caller, name, &options, &lock, error)
                             : pawl_acquire(self.client, name, &options, &lock, error);
    if (code) return code;

    caller->token = pawl_token(lock);
    set_lock(caller, lock);
    return PAWL_OK;
}

static int acquire_lock(struct caller *caller, const struct worker_request *request,
                        pawl_error *error) {
    const struct naive *naive = self.config->naive;
    int code = PAWL_OK;
    if (!naive) return acquire_with_pawl(caller, request, error);
    if (!caller->naive)
        code = naive->open(self.config->url, self.config->ttl_ms, &caller->naive, error);
    return code ? code
                : naive_acquire(naive, caller->naive, lock_name(request), request->wait_ms,
                                &caller->token, error);
}

static int write_resource(struct caller *caller, const struct worker_request *request,
                          pawl_error *error) {
    const char *data = request->data;
    const struct worker_config *config = self.config;
    if (!config->guard) {
        int fd = open(config->file, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0600);
        bool written = fd >= 0 && write(fd, data, strlen(data)) == (ssize_t)strlen(data);
        if (!written)
            snprintf(error->message, sizeof error->message, "cannot write %s: %s", config->file,
                     strerror(errno));
        if (fd >= 0) close(fd);
        return written ? PAWL_OK : PAWL_EINTERNAL;
    }

    pawl_guard *guard;
    pawl_guard_write write = PAWL_GUARD_WRITE_INIT;
    pawl_guard_options options = PAWL_GUARD_OPTIONS_INIT;
    if (config->guard_wait_ms) options.wait_ms = config->guard_wait_ms;

    int code = pawl_guard_open(config->guard, &options, &guard, error);
    if (code) return code;

    write.resource = *request->lock ? request->lock : "resource";
    write.lock = lock_name(request);
    write.token = caller->token;
    write.writer = config->name;

    /* naive tokens use a different range */
    write.flags = config->naive ? PAWL_GUARD_ACCEPT_JUMP : 0;
    code = pawl_guard_put(guard, &write, data, strlen(data), error);
    pawl_guard_close(guard);
    return code;
}

/* Emulates a power failure. A socket in repair mode sends no FIN or RST when it is closed. */
static int vanish(pawl_error *error) {
    int on = 1;
    int sockets = 0;

    for (int fd = 3; fd < 256; fd++)
        if (setsockopt(fd, IPPROTO_TCP, TCP_REPAIR, &on, sizeof on) == 0)
            sockets++;
        else if (errno == EPERM) {
            snprintf(error->message, sizeof error->message, "TCP_REPAIR needs CAP_NET_ADMIN");
            return PAWL_EUNSUPPORTED;
        }
    if (sockets) _exit(0);

    snprintf(error->message, sizeof error->message, "the worker has no TCP connection");
    return PAWL_EINTERNAL;
}

static int execute(struct caller *caller, const struct worker_request *request, pawl_error *error) {
    switch (request->op) {
    case WORKER_ACQUIRE:
        return acquire_lock(caller, request, error);
    case WORKER_CHECK:
        return caller->lock ? pawl_check(caller->lock) : PAWL_OK;
    case WORKER_WRITE:
        return write_resource(caller, request, error);
    case WORKER_RELEASE:
        return release_lock(caller, error);
    case WORKER_VANISH:
        return vanish(error);
    }
    return PAWL_EINVALID;
}

static void *serve_requests(void *data) {
    struct caller *caller = data;
    struct worker_request request;

    while (recv(caller->sock, &request, sizeof request, 0) == (ssize_t)sizeof request) {
        pawl_error error = PAWL_ERROR_INIT;
        struct worker_reply reply = {.began_ns = clock_now_ns()};
        reply.code = execute(caller, &request, &error);
        reply.done_ns = clock_now_ns();
        reply.token = caller->token;
        reply.slot = caller->lock ? pawl_slot(caller->lock) : 0;
        for (int i = 0; caller->lock && i < request.n_also; i++)
            reply.also_tokens[i] = pawl_token_at(caller->lock, (size_t)i + 1);
        snprintf(reply.text, sizeof reply.text, "%.399s", error.message);
        if (send(caller->sock, &reply, sizeof reply, MSG_NOSIGNAL) < 0) break;
    }
    _exit(0);
}

static void start_thread(void *(*function)(void *), void *data) {
    pthread_t thread;
    if (pthread_create(&thread, NULL, function, data)) _exit(1);
}

static void open_client(void) {
    pawl_options options = PAWL_OPTIONS_INIT;
    options.ttl_ms = self.config->ttl_ms;
    options.label = self.config->name;
    if (pawl_open(self.config->url, &options, &self.client, &self.open_error)) return;

    start_thread(watch_deadlines, NULL);
    if (self.n_callers > 1) start_thread(dispatch_events, NULL);
}

/* Inherited sockets would keep the connections of proxies and other workers open. */
static void close_other_fds(const int kept[], int n) {
    int highest = STDERR_FILENO;
    for (int i = 0; i < n; i++)
        if (kept[i] > highest) highest = kept[i];
    close_range((unsigned)highest + 1, ~0U, 0);

    for (int fd = STDERR_FILENO + 1; fd < highest; fd++) {
        bool keep = false;
        for (int i = 0; i < n; i++)
            keep |= kept[i] == fd;
        if (!keep) close(fd);
    }
}

static void worker_main(const struct worker workers[], const int socks[], int n,
                        const struct worker_config *config, pid_t parent) {
    close_other_fds(socks, n);
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    if (getppid() != parent) _exit(1);
    signal(SIGTERM, SIG_DFL);

    self.config = config;
    self.n_callers = n;
    for (int i = 0; i < n; i++) {
        struct caller *caller = &self.callers[i];
        *caller = (struct caller){.sock = socks[i], .shared = workers[i].shared, .async = i % 2};
        if (caller->async && pipe(caller->events)) _exit(1);
    }

    if (!config->naive) open_client();
    for (int i = 1; i < n; i++)
        start_thread(serve_requests, &self.callers[i]);
    serve_requests(&self.callers[0]);
}

/* --- in the parent --- */

static void fail(const char *step) {
    fprintf(stderr, "pawl-lab: cannot start a worker: %s: %s\n", step, strerror(errno));
    exit(1);
}

/* Initializes a worker and returns the child's end of its socket. */
static int prepare_worker(struct worker *worker, const struct worker_config *config) {
    int pair[2];
    *worker = (struct worker){.sock = -1};
    snprintf(worker->name, sizeof worker->name, "%s", config->name);
    worker->shared = mmap(NULL, sizeof *worker->shared, PROT_READ | PROT_WRITE,
                          MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    if (worker->shared == MAP_FAILED) fail("mmap");
    if (socketpair(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC, 0, pair) < 0) fail("socketpair");

    worker->sock = pair[0];
    return pair[1];
}

void worker_start_group(struct worker workers[], int n, const struct worker_config *config) {
    int socks[WORKER_MAX_GROUP] = {0};
    for (int i = 0; i < n; i++)
        socks[i] = prepare_worker(&workers[i], config);

    pid_t parent = getpid();
    fflush(NULL);
    pid_t pid = fork();
    if (pid < 0) fail("fork");
    if (pid == 0) worker_main(workers, socks, n, config, parent);

    for (int i = 0; i < n; i++) {
        workers[i].pid = pid;
        close(socks[i]);
    }
}

void worker_start(struct worker *worker, const struct worker_config *config) {
    worker_start_group(worker, 1, config);
}

void worker_send(struct worker *worker, const struct worker_request *request) {
    if (worker->pid) send(worker->sock, request, sizeof *request, MSG_NOSIGNAL);
}

bool worker_receive(struct worker *worker, int64_t ms, struct worker_reply *ret) {
    if (clock_wait_fd(worker->sock, POLLIN, clock_after_ms(clock_now_ns(), ms), -1) != 1)
        return false;
    return recv(worker->sock, ret, sizeof *ret, MSG_DONTWAIT) == (ssize_t)sizeof *ret;
}

int64_t worker_hold_end(const struct worker *worker, int64_t now_ns) {
    int64_t lost = atomic_load(&worker->shared->lost_ns);
    int64_t deadline = atomic_load(&worker->shared->deadline_ns);
    if (lost) return lost;
    return deadline && deadline < now_ns ? deadline : INT64_MAX;
}

void worker_signal(struct worker *worker, int signal) {
    if (!worker->pid) return;
    kill(worker->pid, signal);
    if (signal != SIGKILL) return;
    waitpid(worker->pid, NULL, 0);
    worker->pid = 0;
}

void worker_destroy(struct worker *worker) {
    worker_signal(worker, SIGKILL);
    if (worker->sock > 0) close(worker->sock);
    if (worker->shared) munmap(worker->shared, sizeof *worker->shared);
    *worker = (struct worker){.sock = -1};
}

void worker_destroy_group(struct worker workers[], int n) {
    worker_signal(&workers[0], SIGKILL);
    for (int i = 0; i < n; i++) {
        workers[i].pid = 0;
        worker_destroy(&workers[i]);
    }
}
