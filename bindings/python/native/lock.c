/* Functions on a lock handle. */
#include "native.h"
#include <string.h>

#define CAPSULE "pawl_lock"

struct request {
    const char *names[PAWL_MAX_NAMES];
    pawl_acquire_options options;
};

static int to_lock(PyObject *object, pawl_lock **ret) {
    *ret = PyCapsule_GetPointer(object, CAPSULE);
    return *ret != NULL;
}

static int to_request(PyObject *object, struct request *ret) {
    PyObject *names;
    pawl_acquire_options *options = &ret->options;
    *options = (pawl_acquire_options)PAWL_ACQUIRE_INIT;
    if (!PyArg_ParseTuple(object, "O!(LLLpipO&O&)", &PyTuple_Type, &names, &options->wait_ms,
                          &options->ttl_ms, &options->max_hold_ms, &options->shared,
                          &options->slots, &options->fixed, to_optional_text, &options->label,
                          to_optional_text, &options->ticket))
        return 0;

    Py_ssize_t count = PyTuple_Size(names);
    if (count < 1 || count > PAWL_MAX_NAMES) {
        raise_message(PAWL_EINVALID, "a lock needs 1 to " Py_STRINGIFY(PAWL_MAX_NAMES) " names");
        return 0;
    }

    for (Py_ssize_t i = 0; i < count; i++)
        if (!to_text(PyTuple_GetItem(names, i), &ret->names[i])) return 0;
    options->also = ret->names + 1;
    options->n_also = (size_t)count - 1;
    return 1;
}

static int to_period(PyObject *object, pawl_period *ret) {
    if (PyBytes_Size(object) != (Py_ssize_t)sizeof *ret) return PyErr_BadArgument();

    memcpy(ret, PyBytes_AsString(object), sizeof *ret);
    return 1;
}

static void drop_lock(PyObject *capsule) {
    if (!Py_IsInitialized()) return; /* Python is exiting; see exit.h */
    pawl_lock_unref(PyCapsule_GetPointer(capsule, CAPSULE));
}

static PyObject *from_lock(pawl_lock *lock) {
    PyObject *capsule = PyCapsule_New(lock, CAPSULE, drop_lock);
    if (!capsule) pawl_lock_unref(lock);
    return capsule;
}

/* --- acquire and release --- */

/* A negative budget leaves all work to libpawl's thread. */
static PyObject *acquire(PyObject *module, PyObject *args) {
    pawl_client *client;
    struct request request;
    PyObject *enclosing;
    Py_ssize_t id;
    long long budget_ms;
    if (!PyArg_ParseTuple(args, "O&O&OnL", to_client, &client, to_request, &request, &enclosing,
                          &id, &budget_ms))
        return NULL;
    if (enclosing != Py_None && !to_lock(enclosing, &request.options.enclosing)) return NULL;

    int code;
    pawl_lock *lock;
    const char *name = request.names[0];
    pawl_error error = PAWL_ERROR_INIT;
    if (budget_ms < 0)
        code = pawl_acquire_async(client, name, &request.options, (void *)id, &lock, &error);
    else
        WITHOUT_GIL(code = pawl_acquire_begin(client, name, &request.options, (void *)id, budget_ms,
                                              &lock, &error));
    if (code && code != PAWL_EPENDING) return raise_error(code, name, &error);
    return Py_BuildValue("NN", from_lock(lock), PyBool_FromLong(budget_ms >= 0 && code == PAWL_OK));
}

static PyObject *release_async(PyObject *module, PyObject *handle) {
    pawl_lock *lock;
    if (!to_lock(handle, &lock)) return NULL;
    return PyBool_FromLong(pawl_release_async(lock, NULL) == PAWL_OK);
}

/* Calls `function` with a lock and a duration. Returns whether the operation has finished. */
static PyObject *call_blocking(int (*function)(pawl_lock *, int64_t, pawl_error *),
                               PyObject *args) {
    pawl_lock *lock;
    long long duration_ms = DEFAULT_WAIT;
    if (!PyArg_ParseTuple(args, "O&|L", to_lock, &lock, &duration_ms)) return NULL;

    int code;
    pawl_error error = PAWL_ERROR_INIT;
    WITHOUT_GIL(code = function(lock, duration_ms, &error));
    if (code && code != PAWL_EPENDING) return raise_error(code, pawl_name(lock), &error);
    return PyBool_FromLong(code == PAWL_OK);
}

static PyObject *lock_wait(PyObject *module, PyObject *args) {
    return call_blocking(pawl_wait, args);
}

static PyObject *release_begin(PyObject *module, PyObject *args) {
    return call_blocking(pawl_release_begin, args);
}

/* --- a held lock --- */

static PyObject *verify(PyObject *module, PyObject *args) {
    return call_blocking(pawl_verify, args);
}

static int extend_with_default_wait(pawl_lock *lock, int64_t ttl_ms, pawl_error *error) {
    return pawl_extend(lock, ttl_ms, DEFAULT_WAIT, error);
}

static PyObject *extend(PyObject *module, PyObject *args) {
    return call_blocking(extend_with_default_wait, args);
}

static int release_after_with_default_wait(pawl_lock *lock, int64_t delay_ms, pawl_error *error) {
    return pawl_release_after(lock, delay_ms, DEFAULT_WAIT, error);
}

static PyObject *release_after(PyObject *module, PyObject *args) {
    return call_blocking(release_after_with_default_wait, args);
}

static PyObject *detach(PyObject *module, PyObject *args) {
    pawl_lock *lock;
    long long ttl_ms;
    if (!PyArg_ParseTuple(args, "O&L", to_lock, &lock, &ttl_ms)) return NULL;

    int code;
    char ticket[PAWL_TICKET_SIZE];
    pawl_error error = PAWL_ERROR_INIT;
    WITHOUT_GIL(code = pawl_detach(lock, ttl_ms, DEFAULT_WAIT, ticket, &error));
    return code ? raise_error(code, pawl_name(lock), &error) : from_text(ticket);
}

static PyObject *check(PyObject *module, PyObject *handle) {
    pawl_lock *lock;
    if (!to_lock(handle, &lock)) return NULL;
    if (pawl_check(lock) == PAWL_OK) return Py_NewRef(Py_None);

    pawl_error error = PAWL_ERROR_INIT;
    pawl_explain(lock, &error);
    return raise_error(PAWL_ELOST, pawl_name(lock), &error);
}

static PyObject *remaining_ms(PyObject *module, PyObject *handle) {
    pawl_lock *lock;
    return to_lock(handle, &lock) ? PyLong_FromLongLong(pawl_remaining_ms(lock)) : NULL;
}

static PyObject *slot(PyObject *module, PyObject *handle) {
    pawl_lock *lock;
    return to_lock(handle, &lock) ? PyLong_FromLong(pawl_slot(lock)) : NULL;
}

static PyObject *grants(PyObject *module, PyObject *handle) {
    pawl_lock *lock;
    if (!to_lock(handle, &lock)) return NULL;

    PyObject *list = PyList_New(0);
    for (size_t i = 0; list && i < pawl_name_count(lock); i++) {
        long long token = pawl_token_at(lock, i);
        PyObject *name = from_text(pawl_name_at(lock, i));
        if (append_new(list, Py_BuildValue("NL", name, token))) Py_CLEAR(list);
    }
    return list;
}

static PyObject *once_check(PyObject *module, PyObject *args) {
    pawl_lock *lock;
    pawl_period period;
    if (!PyArg_ParseTuple(args, "O&O&", to_lock, &lock, to_period, &period)) return NULL;

    int code;
    int done;
    pawl_error error = PAWL_ERROR_INIT;
    WITHOUT_GIL(code = pawl_once_check(lock, &period, DEFAULT_WAIT, &done, &error));
    return code ? raise_error(code, pawl_name(lock), &error) : PyBool_FromLong(done);
}

static PyObject *once_commit(PyObject *module, PyObject *args) {
    pawl_lock *lock;
    pawl_period period;
    if (!PyArg_ParseTuple(args, "O&O&", to_lock, &lock, to_period, &period)) return NULL;

    int code;
    pawl_error error = PAWL_ERROR_INIT;
    WITHOUT_GIL(code = pawl_once_commit(lock, &period, DEFAULT_WAIT, &error));
    return none_or_raise(code, pawl_name(lock), &error);
}

PyMethodDef lock_functions[] = {
    {"acquire", acquire, METH_VARARGS, NULL},
    {"release_begin", release_begin, METH_VARARGS, NULL},
    {"release_async", release_async, METH_O, NULL},
    {"wait", lock_wait, METH_VARARGS, NULL},
    {"verify", verify, METH_VARARGS, NULL},
    {"extend", extend, METH_VARARGS, NULL},
    {"release_after", release_after, METH_VARARGS, NULL},
    {"detach", detach, METH_VARARGS, NULL},
    {"check", check, METH_O, NULL},
    {"remaining_ms", remaining_ms, METH_O, NULL},
    {"slot", slot, METH_O, NULL},
    {"grants", grants, METH_O, NULL},
    {"once_check", once_check, METH_VARARGS, NULL},
    {"once_commit", once_commit, METH_VARARGS, NULL},
    {0},
};
