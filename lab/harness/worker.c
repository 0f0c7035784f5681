#include "lab/harness/worker.h"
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

static struct {
    const struct worker_config *config;
    struct worker_shared *shared;
    pthread_mutex_t mutex; /* protects `lock`, which watch_deadline reads */
    pawl_client *client;
    pawl_lock *lock;
    void *naive;
    int64_t token;
} self = {.mutex = PTHREAD_MUTEX_INITIALIZER};

static void *watch_deadline(void *unused) {
    for (;; poll(NULL, 0, 4)) {
        pthread_mutex_lock(&self.mutex);
        int64_t now = clock_now_ns();
        int64_t remaining_ms = self.lock ? pawl_remaining_ms(self.lock) : 0;
        int64_t deadline = atomic_load(&self.shared->deadline_ns);
        if (self.lock && !atomic_load(&self.shared->lost_ns)) {
            if (pawl_check(self.lock) != PAWL_OK)
                atomic_store(&self.shared->lost_ns, deadline && deadline < now ? deadline : now);
            else if (remaining_ms != PAWL_FOREVER && remaining_ms > 0)
                atomic_store(&self.shared->deadline_ns, now + remaining_ms * NS_PER_MS);
        }
        pthread_mutex_unlock(&self.mutex);
    }
    return unused;
}

static int release_lock(pawl_error *error) {
    pthread_mutex_lock(&self.mutex);
    pawl_lock *lock = self.lock;
    self.lock = NULL;
    atomic_store(&self.shared->deadline_ns, 0);
    atomic_store(&self.shared->lost_ns, 0);
    pthread_mutex_unlock(&self.mutex);
    if (self.config->naive)
        return self.naive ? self.config->naive->release(self.naive, error) : PAWL_OK;
    return lock ? pawl_release(lock, 2000, error) : PAWL_OK;
}

static const char *lock_name(const struct worker_request *request) {
    return *request->lock ? request->lock : self.config->lock;
}

static int acquire_with_pawl(const struct worker_request *request, pawl_error *error) {
    pawl_options options = PAWL_OPTIONS_INIT;
    pawl_acquire_options acquire_options = PAWL_ACQUIRE_INIT;
    pawl_lock *lock;
    int code = PAWL_OK;

    options.ttl_ms = self.config->ttl_ms;
    options.label = self.config->name;
    acquire_options.wait_ms = request->wait_ms;
    if (self.lock) release_lock(NULL);
    if (!self.client) code = pawl_open(self.config->url, &options, &self.client, error);
    if (code == PAWL_OK)
        code = pawl_acquire(self.client, lock_name(request), &acquire_options, &lock, error);
    if (code) return code;

    int64_t remaining_ms = pawl_remaining_ms(lock);
    self.token = pawl_token(lock);
    pthread_mutex_lock(&self.mutex);
    self.lock = lock;
    if (remaining_ms != PAWL_FOREVER)
        atomic_store(&self.shared->deadline_ns, clock_now_ns() + remaining_ms * NS_PER_MS);
    pthread_mutex_unlock(&self.mutex);
    return PAWL_OK;
}

static int acquire_lock(const struct worker_request *request, pawl_error *error) {
    const struct naive *naive = self.config->naive;
    int code = PAWL_OK;
    if (!naive) return acquire_with_pawl(request, error);
    if (!self.naive) code = naive->open(self.config->url, self.config->ttl_ms, &self.naive, error);
    return code ? code
                : naive_acquire(naive, self.naive, lock_name(request), request->wait_ms,
                                &self.token, error);
}

static int write_resource(const struct worker_request *request, pawl_error *error) {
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
    write.token = self.token;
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

static int execute(const struct worker_request *request, pawl_error *error) {
    switch (request->op) {
    case WORKER_ACQUIRE:
        return acquire_lock(request, error);
    case WORKER_CHECK:
        return self.lock ? pawl_check(self.lock) : PAWL_OK;
    case WORKER_WRITE:
        return write_resource(request, error);
    case WORKER_RELEASE:
        return release_lock(error);
    case WORKER_VANISH:
        return vanish(error);
    }
    return PAWL_EINVALID;
}

static _Noreturn void worker_main(const struct worker *worker, const struct worker_config *config,
                                  pid_t parent) {
    struct worker_request request;
    pthread_t thread;

    /* Inherited sockets would keep the connections of proxies and other workers open. */
    unsigned sock = (unsigned)worker->sock;

    if (sock > 3) close_range(3, sock - 1, 0);
    close_range(sock + 1, ~0U, 0);
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    if (getppid() != parent) _exit(1);

    signal(SIGTERM, SIG_DFL);
    self.config = config;
    self.shared = worker->shared;
    if (!config->naive && pthread_create(&thread, NULL, watch_deadline, NULL)) _exit(1);

    while (recv(worker->sock, &request, sizeof request, 0) == (ssize_t)sizeof request) {
        pawl_error error = PAWL_ERROR_INIT;
        struct worker_reply reply = {.began_ns = clock_now_ns()};
        reply.code = execute(&request, &error);
        reply.done_ns = clock_now_ns();
        reply.token = self.token;
        snprintf(reply.text, sizeof reply.text, "%.399s", error.message);
        if (send(worker->sock, &reply, sizeof reply, MSG_NOSIGNAL) < 0) break;
    }
    _exit(0);
}

/* --- in the parent --- */

static void fail(const char *step) {
    fprintf(stderr, "pawl-lab: cannot start a worker: %s: %s\n", step, strerror(errno));
    exit(1);
}

void worker_start(struct worker *worker, const struct worker_config *config) {
    int pair[2];
    *worker = (struct worker){.sock = -1};
    snprintf(worker->name, sizeof worker->name, "%s", config->name);
    worker->shared = mmap(NULL, sizeof *worker->shared, PROT_READ | PROT_WRITE,
                          MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    if (worker->shared == MAP_FAILED) fail("mmap");
    if (socketpair(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC, 0, pair) < 0) fail("socketpair");

    pid_t parent = getpid();
    fflush(NULL);
    worker->pid = fork();
    if (worker->pid < 0) fail("fork");

    worker->sock = pair[worker->pid == 0];
    close(pair[worker->pid != 0]);
    if (worker->pid == 0) worker_main(worker, config, parent);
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
