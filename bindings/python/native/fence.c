/* Fences for directories, and the text of those for the application's own stores. */
#include "native.h"
#include <pawl_fence.h>

static int to_grant(PyObject *object, pawl_grant *ret) {
    PyObject *token;
    *ret = (pawl_grant)PAWL_GRANT_INIT;
    if (!PyArg_ParseTuple(object, "O&OO&", to_text, &ret->lock, &token, to_optional_text,
                          &ret->service))
        return 0;

    /* A token from a request can have any size. An overflow gives -1, which libpawl refuses. */
    int overflow;
    ret->token = PyLong_AsLongLongAndOverflow(token, &overflow);
    return !PyErr_Occurred();
}

/* Converts and frees `strings`. */
static PyObject *from_strings(char **strings) {
    PyObject *list = PyList_New(0);
    for (size_t i = 0; list && strings[i]; i++)
        if (append_new(list, from_text(strings[i]))) Py_CLEAR(list);
    pawl_fence_free(strings);
    return list;
}

typedef int text_fn(const char *, const pawl_grant *, char ***, pawl_error *);

static PyObject *call_with_grant(text_fn *function, PyObject *args) {
    const char *text;
    pawl_grant grant;
    if (!PyArg_ParseTuple(args, "O&O&", to_text, &text, to_grant, &grant)) return NULL;

    char **strings;
    pawl_error error = PAWL_ERROR_INIT;
    int code = function(text, &grant, &strings, &error);
    return code ? raise_error(code, NULL, &error) : from_strings(strings);
}

static PyObject *fence_sql(PyObject *module, PyObject *args) {
    return call_with_grant(pawl_fence_sql, args);
}

static PyObject *seal_sql(PyObject *module, PyObject *args) {
    return call_with_grant(pawl_seal_sql, args);
}

static PyObject *fence_lua(PyObject *module, PyObject *args) {
    return call_with_grant(pawl_fence_lua, args);
}

static PyObject *install_sql(PyObject *module, PyObject *object) {
    const char *dialect;
    if (!to_text(object, &dialect)) return NULL;

    char **strings;
    pawl_error error = PAWL_ERROR_INIT;
    int code = pawl_install_sql(dialect, &strings, &error);
    return code ? raise_error(code, NULL, &error) : from_strings(strings);
}

static PyObject *classify(PyObject *module, PyObject *bytes) {
    const char *text = PyBytes_AsString(bytes);
    if (!text) return NULL;

    pawl_error error = PAWL_ERROR_INIT;
    int code = pawl_fence_classify(text, &error);
    return code ? Py_BuildValue("iN", code, from_text(error.message)) : Py_NewRef(Py_None);
}

/* (draft or None for a seal, path, grant, wait_ms, writer, strict) */
static PyObject *fence_directory(PyObject *module, PyObject *args) {
    PyObject *draft_object;
    const char *path;
    pawl_grant grant;
    pawl_fence_options options = PAWL_FENCE_OPTIONS_INIT;
    if (!PyArg_ParseTuple(args, "OyO&LO&p", &draft_object, &path, to_grant, &grant,
                          &options.wait_ms, to_optional_text, &options.writer, &options.strict))
        return NULL;

    const char *draft = NULL;
    if (draft_object != Py_None && !PyArg_Parse(draft_object, "y", &draft)) return NULL;

    int code;
    pawl_error error = PAWL_ERROR_INIT;
    WITHOUT_GIL(code = draft ? pawl_fenced_replace(draft, path, &grant, &options, &error)
                             : pawl_seal_directory(path, &grant, &options, &error));
    return none_or_raise(code, grant.lock, &error);
}

PyMethodDef fence_functions[] = {
    {"fence_directory", fence_directory, METH_VARARGS, NULL},
    {"fence_sql", fence_sql, METH_VARARGS, NULL},
    {"seal_sql", seal_sql, METH_VARARGS, NULL},
    {"fence_lua", fence_lua, METH_VARARGS, NULL},
    {"install_sql", install_sql, METH_O, NULL},
    {"classify", classify, METH_O, NULL},
    {0},
};
