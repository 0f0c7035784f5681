/* Functions on a client handle. */
#include "native.h"

#define CAPSULE "pawl_client"

/* Keeps an event loop responsive. The descriptor stays readable for the remaining events. */
#define EVENTS_PER_CALL 256

int to_client(PyObject *object, pawl_client **ret) {
    *ret = PyCapsule_GetPointer(object, CAPSULE);
    return *ret != NULL;
}

static void drop_client(PyObject *capsule) {
    if (!Py_IsInitialized()) return; /* Python is exiting; see exit.h */
    exit_drop_client(PyCapsule_GetPointer(capsule, CAPSULE));
}

static PyObject *client_open(PyObject *module, PyObject *args) {
    const char *url;
    int fenced;
    pawl_options options = PAWL_OPTIONS_INIT;
    if (!PyArg_ParseTuple(args, "(O&LLO&ppL)O&", to_text, &url, &options.ttl_ms, &options.margin_ms,
                          to_optional_text, &options.label, &options.for_correctness, &fenced,
                          &options.max_pending, to_optional_text, &options.password))
        return NULL;
    options.flags = PAWL_PROBLEM_EVENTS | (fenced ? PAWL_FENCED : 0);

    pawl_client *client;
    pawl_error error = PAWL_ERROR_INIT;
    int code = pawl_open(url, &options, &client, &error);
    if (code) return raise_error(code, NULL, &error);

    PyObject *capsule =
        exit_register(client) ? PyCapsule_New(client, CAPSULE, drop_client) : PyErr_NoMemory();
    if (!capsule) exit_drop_client(client);
    return capsule;
}

static PyObject *set_password(PyObject *module, PyObject *args) {
    pawl_client *client;
    const char *text;
    if (!PyArg_ParseTuple(args, "O&O&", to_client, &client, to_optional_text, &text)) return NULL;

    int code;
    pawl_error error = PAWL_ERROR_INIT;
    WITHOUT_GIL(code = pawl_set_password(client, text, &error));
    return none_or_raise(code, NULL, &error);
}

static PyObject *client_connect(PyObject *module, PyObject *handle) {
    pawl_client *client;
    if (!to_client(handle, &client)) return NULL;

    int code;
    pawl_error error = PAWL_ERROR_INIT;
    WITHOUT_GIL(code = pawl_connect(client, DEFAULT_WAIT, &error));
    return none_or_raise(code, NULL, &error);
}

static PyObject *client_shutdown(PyObject *module, PyObject *handle) {
    pawl_client *client;
    if (!to_client(handle, &client)) return NULL;

    WITHOUT_GIL(pawl_shutdown(client));
    return Py_NewRef(Py_None);
}

static PyObject *event_fd(PyObject *module, PyObject *handle) {
    pawl_client *client;
    if (!to_client(handle, &client)) return NULL;

    int fd = pawl_event_fd(client);
    if (fd < 0)
        return raise_message(PAWL_EINTERNAL,
                             "cannot create an event descriptor; check the limit on open files");
    return PyLong_FromLong(fd);
}

static PyObject *events(PyObject *module, PyObject *handle) {
    pawl_client *client;
    if (!to_client(handle, &client)) return NULL;

    PyObject *list = PyList_New(0);
    pawl_event event = PAWL_EVENT_INIT;
    for (int i = 0; list && i < EVENTS_PER_CALL && pawl_next_event(client, &event); i++) {
        PyObject *item = Py_BuildValue("inL(iNNNi)", event.type, (Py_ssize_t)event.user,
                                       (long long)event.token, event.code, from_text(event.message),
                                       from_text(event.lock ? pawl_name(event.lock) : NULL),
                                       from_text(event.holder), event.reason);
        if (append_new(list, item)) Py_CLEAR(list);
    }
    return list;
}

static int append_entry(const pawl_entry *entry, void *list) {
    PyGILState_STATE gil = PyGILState_Ensure();
    PyObject *item =
        Py_BuildValue("NNNiLNNNNLddN", from_text(entry->name), PyBool_FromLong(entry->held),
                      PyBool_FromLong(entry->shared), entry->position, (long long)entry->token,
                      from_text(entry->label), from_text(entry->host), from_text(entry->user),
                      from_text(entry->command), (long long)entry->pid, entry->since_ms / 1000.0,
                      entry->remaining_ms / 1000.0, PyBool_FromLong(entry->detached));
    int result = append_new(list, item);
    PyGILState_Release(gil);
    return result;
}

static PyObject *inspect(PyObject *module, PyObject *args) {
    pawl_client *client;
    const char *name;
    if (!PyArg_ParseTuple(args, "O&O&", to_client, &client, to_optional_text, &name)) return NULL;

    PyObject *list = PyList_New(0);
    if (!list) return NULL;

    int code;
    pawl_error error = PAWL_ERROR_INIT;
    WITHOUT_GIL(code = pawl_inspect(client, name, DEFAULT_WAIT, append_entry, list, &error));
    if (code && !PyErr_Occurred()) raise_error(code, name, &error);
    if (PyErr_Occurred()) Py_CLEAR(list);
    return list;
}

static PyObject *break_lock(PyObject *module, PyObject *args) {
    pawl_client *client;
    const char *name;
    int immediate;
    if (!PyArg_ParseTuple(args, "O&O&p", to_client, &client, to_text, &name, &immediate))
        return NULL;

    int code;
    unsigned flags = immediate ? PAWL_BREAK_IMMEDIATE : 0;
    pawl_break_result result = PAWL_BREAK_RESULT_INIT;
    pawl_error error = PAWL_ERROR_INIT;
    WITHOUT_GIL(code = pawl_break(client, name, flags, DEFAULT_WAIT, &result, &error));
    if (code || !result.was_held) return none_or_raise(code, name, &error);
    return Py_BuildValue("NLd", from_text(result.holder), (long long)result.token,
                         result.free_in_ms / 1000.0);
}

static PyObject *simulate(PyObject *module, PyObject *args) {
    pawl_client *client;
    int fault;
    const char *name;
    if (!PyArg_ParseTuple(args, "O&iO&", to_client, &client, &fault, to_optional_text, &name))
        return NULL;

    int code;
    pawl_error error = PAWL_ERROR_INIT;
    WITHOUT_GIL(code = pawl_simulate(client, fault, name, &error));
    return none_or_raise(code, name, &error);
}

/* Returns the period's id, and the struct as opaque bytes. */
static PyObject *once_period(PyObject *module, PyObject *args) {
    pawl_client *client;
    long long period_ms;
    long long offset_ms;
    if (!PyArg_ParseTuple(args, "O&LL", to_client, &client, &period_ms, &offset_ms)) return NULL;

    pawl_period period = PAWL_PERIOD_INIT;
    pawl_error error = PAWL_ERROR_INIT;
    int code = pawl_once_period(client, period_ms, offset_ms, &period, &error);
    if (code) return raise_error(code, NULL, &error);
    return Py_BuildValue("sy#", period.id, (const char *)&period, (Py_ssize_t)sizeof period);
}

static PyObject *scheme(PyObject *module, PyObject *handle) {
    pawl_client *client;
    if (!to_client(handle, &client)) return NULL;

    pawl_backend_info info = PAWL_BACKEND_INFO_INIT;
    pawl_guarantees(client, &info);
    return from_text(info.scheme);
}

PyMethodDef client_functions[] = {
    {"scheme", scheme, METH_O, NULL},
    {"open", client_open, METH_VARARGS, NULL},
    {"set_password", set_password, METH_VARARGS, NULL},
    {"connect", client_connect, METH_O, NULL},
    {"shutdown", client_shutdown, METH_O, NULL},
    {"event_fd", event_fd, METH_O, NULL},
    {"events", events, METH_O, NULL},
    {"inspect", inspect, METH_VARARGS, NULL},
    {"break_lock", break_lock, METH_VARARGS, NULL},
    {"simulate", simulate, METH_VARARGS, NULL},
    {"once_period", once_period, METH_VARARGS, NULL},
    {0},
};
