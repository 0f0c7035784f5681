/* Connects libpawl's password callback to a Python function.
 *
 * libpawl asks for a password in its own threads, including the one that renews locks. Those must
 * never take the GIL. Its holder may keep it for long or be waiting for them, and at exit Python
 * ends any thread that asks for it. So the callback sends a byte over a socket, and a Python thread
 * replies with the password and a NUL, or with another byte if the function has failed. Without a
 * timely reply, the login uses the last password. No login waits while a reply is overdue. */
#include "native.h"
#include <poll.h>
#include <pthread.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#define CAPSULE "pawl_password"
#define REPLY_WAIT_MS 2000

struct password {
    pthread_mutex_t mutex;
    int fd;
    _Atomic bool started;
    bool asked; /* a reply is outstanding */
    char text[8192];
};

static void receive(struct password *password, int wait_ms) {
    char reply[sizeof password->text];
    if (poll(&(struct pollfd){.fd = password->fd, .events = POLLIN}, 1, wait_ms) < 1) return;

    ssize_t length = recv(password->fd, reply, sizeof reply, 0);
    if (length < 1) return;
    if (reply[length - 1] == 0) memcpy(password->text, reply, (size_t)length);
    password->asked = false;
}

int password_supply(char *buffer, size_t size, void *data) {
    struct password *password = data;
    pthread_mutex_lock(&password->mutex);
    if (password->asked) receive(password, 0);
    if (password->started && !password->asked && Py_IsInitialized()) {
        password->asked = send(password->fd, "?", 1, 0) == 1;
        if (password->asked) receive(password, REPLY_WAIT_MS);
    }
    snprintf(buffer, size, "%s", password->text);
    pthread_mutex_unlock(&password->mutex);
    return PAWL_OK;
}

void password_start(void *data) {
    if (data) ((struct password *)data)->started = true;
}

int to_password(PyObject *object, void **ret) {
    *ret = object == Py_None ? NULL : PyCapsule_GetPointer(object, CAPSULE);
    return *ret || object == Py_None;
}

static void drop_password(PyObject *capsule) {
    if (!Py_IsInitialized()) return; /* the releases at exit may need a login */
    struct password *password = PyCapsule_GetPointer(capsule, CAPSULE);
    close(password->fd);
    free(password);
}

PyObject *password_open(PyObject *module, PyObject *args) {
    int fd;
    const char *text;
    if (!PyArg_ParseTuple(args, "iy", &fd, &text)) return NULL;

    struct password *password = malloc(sizeof *password);
    if (!password) return PyErr_NoMemory();
    *password = (struct password){.mutex = PTHREAD_MUTEX_INITIALIZER, .fd = fd};
    snprintf(password->text, sizeof password->text, "%s", text);

    PyObject *capsule = PyCapsule_New(password, CAPSULE, drop_password);
    if (!capsule) free(password);
    return capsule;
}
