/* Functions on a guard handle. The Guard class gives a handle to one thread at a time. */
#include "native.h"

#define CAPSULE "pawl_guard"

static int to_guard(PyObject *object, pawl_guard **ret) {
    *ret = PyCapsule_GetPointer(object, CAPSULE);
    return *ret != NULL;
}

static int to_write(PyObject *object, pawl_guard_write *ret) {
    *ret = (pawl_guard_write)PAWL_GUARD_WRITE_INIT;
    return PyArg_ParseTuple(object, "O&O&LO&i", to_text, &ret->resource, to_text, &ret->lock,
                            &ret->token, to_optional_text, &ret->service, &ret->rule);
}

static void drop_guard(PyObject *capsule) {
    pawl_guard_close(PyCapsule_GetPointer(capsule, CAPSULE));
}

static PyObject *open_guard(PyObject *module, PyObject *args) {
    const char *url;
    pawl_guard_options options = PAWL_GUARD_OPTIONS_INIT;
    if (!PyArg_ParseTuple(args, "O&LO&O&", to_text, &url, &options.wait_ms, to_optional_text,
                          &options.writer, to_optional_text, &options.first_password))
        return NULL;

    pawl_guard *guard;
    pawl_error error = PAWL_ERROR_INIT;
    int code;
    WITHOUT_GIL(code = pawl_guard_open(url, &options, &guard, &error));
    if (code) return raise_error(code, NULL, &error);

    PyObject *capsule = PyCapsule_New(guard, CAPSULE, drop_guard);
    if (!capsule) pawl_guard_close(guard);
    return capsule;
}

static PyObject *set_password(PyObject *module, PyObject *args) {
    pawl_guard *guard;
    const char *text;
    if (!PyArg_ParseTuple(args, "O&O&", to_guard, &guard, to_text, &text)) return NULL;

    pawl_error error = PAWL_ERROR_INIT;
    return none_or_raise(pawl_guard_set_password(guard, text, &error), NULL, &error);
}

static PyObject *get(PyObject *module, PyObject *args) {
    pawl_guard *guard;
    const char *resource;
    if (!PyArg_ParseTuple(args, "O&O&", to_guard, &guard, to_text, &resource)) return NULL;

    int code;
    pawl_guard_record *record;
    pawl_error error = PAWL_ERROR_INIT;
    WITHOUT_GIL(code = pawl_guard_get(guard, resource, &record, &error));
    if (code == PAWL_GNORECORD) return Py_NewRef(Py_None);
    if (code) return raise_error(code, NULL, &error);

    const char *data = record->data ? record->data : "";
    PyObject *result =
        Py_BuildValue("y#NLN", record->written ? data : NULL, (Py_ssize_t)record->length,
                      from_text(record->lock), (long long)record->token, from_text(record->writer));
    pawl_guard_free(record);
    return result;
}

static PyObject *put(PyObject *module, PyObject *args) {
    pawl_guard *guard;
    pawl_guard_write write;
    const char *data;
    Py_ssize_t length;
    if (!PyArg_ParseTuple(args, "O&O&y#", to_guard, &guard, to_write, &write, &data, &length))
        return NULL;

    int code;
    pawl_error error = PAWL_ERROR_INIT;
    WITHOUT_GIL(code = pawl_guard_put(guard, &write, data, (size_t)length, &error));
    return none_or_raise(code, write.lock, &error);
}

typedef int write_fn(pawl_guard *, const pawl_guard_write *, pawl_error *);

static PyObject *call_with_write(write_fn *function, PyObject *args) {
    pawl_guard *guard;
    pawl_guard_write write;
    if (!PyArg_ParseTuple(args, "O&O&", to_guard, &guard, to_write, &write)) return NULL;

    int code;
    pawl_error error = PAWL_ERROR_INIT;
    WITHOUT_GIL(code = function(guard, &write, &error));
    return none_or_raise(code, write.lock, &error);
}

static PyObject *seal(PyObject *module, PyObject *args) {
    return call_with_write(pawl_guard_seal, args);
}

static PyObject *enter(PyObject *module, PyObject *args) {
    return call_with_write(pawl_guard_enter, args);
}

static PyObject *leave(PyObject *module, PyObject *handle) {
    pawl_guard *guard;
    if (!to_guard(handle, &guard)) return NULL;

    WITHOUT_GIL(pawl_guard_leave(guard));
    return Py_NewRef(Py_None);
}

PyMethodDef guard_functions[] = {
    {"guard_open", open_guard, METH_VARARGS, NULL},
    {"guard_set_password", set_password, METH_VARARGS, NULL},
    {"guard_get", get, METH_VARARGS, NULL},
    {"guard_put", put, METH_VARARGS, NULL},
    {"guard_seal", seal, METH_VARARGS, NULL},
    {"guard_enter", enter, METH_VARARGS, NULL},
    {"guard_leave", leave, METH_O, NULL},
    {0},
};
