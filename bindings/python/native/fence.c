/* Fences for directories, and the text of those for the application's own stores. */
#include "native.h"
#include <pawl_fence.h>
#include <unistd.h>

#define CAPSULE "pawl_draft"

static int to_grant(PyObject *object, pawl_grant *ret) {
    PyObject *token;
    *ret = (pawl_grant)PAWL_GRANT_INIT;
    if (!PyArg_ParseTuple(object, "O&OO&", to_text, &ret->lock, &token, to_optional_text,
                          &ret->backend))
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

/* Only an acquisition has a seal ID. */
static pawl_seal_mode seal_mode(int64_t seal_id) {
    return seal_id ? PAWL_SEAL_STRICT : PAWL_SEAL_REPEATABLE;
}

static PyObject *seal_sql(PyObject *module, PyObject *args) {
    const char *dialect;
    pawl_grant grant;
    long long seal_id;
    if (!PyArg_ParseTuple(args, "O&O&L", to_text, &dialect, to_grant, &grant, &seal_id))
        return NULL;

    char **strings;
    pawl_error error = PAWL_ERROR_INIT;
    int code = pawl_seal_sql(dialect, &grant, seal_mode(seal_id), &strings, &error);
    return code ? raise_error(code, NULL, &error) : from_strings(strings);
}

static PyObject *seal_lua(PyObject *module, PyObject *args) {
    pawl_grant grant;
    long long seal_id;
    if (!PyArg_ParseTuple(args, "O&L", to_grant, &grant, &seal_id)) return NULL;

    char **strings;
    pawl_error error = PAWL_ERROR_INIT;
    int code = pawl_seal_lua(&grant, seal_mode(seal_id), &strings, &error);
    return code ? raise_error(code, NULL, &error) : from_strings(strings);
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

static PyObject *seal_directory(PyObject *module, PyObject *args) {
    const char *path;
    pawl_grant grant;
    pawl_fence_options options = PAWL_FENCE_OPTIONS_INIT;
    if (!PyArg_ParseTuple(args, "yO&L", &path, to_grant, &grant, &options.seal_id)) return NULL;

    int code;
    pawl_error error = PAWL_ERROR_INIT;
    pawl_seal_mode mode = seal_mode(options.seal_id);
    WITHOUT_GIL(code = pawl_seal_directory(path, &grant, mode, &options, &error));
    return none_or_raise(code, grant.lock, &error);
}

static int to_draft(PyObject *object, pawl_draft **ret) {
    *ret = PyCapsule_GetPointer(object, CAPSULE);
    return *ret != NULL;
}

static void drop_draft(PyObject *capsule) {
    /* A forked child must not remove its parent's temporary file. */
    if ((intptr_t)PyCapsule_GetContext(capsule) != getpid()) return;

    pawl_draft *draft = PyCapsule_GetPointer(capsule, CAPSULE);
    WITHOUT_GIL(pawl_draft_close(draft));
}

static PyObject *draft_open(PyObject *module, PyObject *args) {
    const char *path;
    pawl_grant grant;
    pawl_fence_options options = PAWL_FENCE_OPTIONS_INIT;
    if (!PyArg_ParseTuple(args, "yO&LO&p", &path, to_grant, &grant, &options.wait_ms,
                          to_optional_text, &options.writer, &options.single_use))
        return NULL;

    int code;
    pawl_draft *draft;
    pawl_error error = PAWL_ERROR_INIT;
    WITHOUT_GIL(code = pawl_draft_open(path, &grant, &options, &draft, &error));
    if (code) return raise_error(code, grant.lock, &error);

    PyObject *capsule = PyCapsule_New(draft, CAPSULE, drop_draft);
    if (capsule)
        PyCapsule_SetContext(capsule, (void *)(intptr_t)getpid());
    else
        pawl_draft_close(draft);
    return capsule;
}

static PyObject *draft_write(PyObject *module, PyObject *args) {
    pawl_draft *draft;
    const char *name, *content;
    Py_ssize_t size;
    if (!PyArg_ParseTuple(args, "O&sy#", to_draft, &draft, &name, &content, &size)) return NULL;

    int code;
    pawl_error error = PAWL_ERROR_INIT;
    WITHOUT_GIL(code = pawl_draft_write(draft, content, (size_t)size, &error));
    return none_or_raise(code, name, &error);
}

static PyObject *draft_publish(PyObject *module, PyObject *args) {
    pawl_draft *draft;
    const char *name;
    if (!PyArg_ParseTuple(args, "O&s", to_draft, &draft, &name)) return NULL;

    int code;
    pawl_error error = PAWL_ERROR_INIT;
    WITHOUT_GIL(code = pawl_draft_publish(draft, &error));
    return none_or_raise(code, name, &error);
}

static PyObject *new_seal_id(PyObject *module, PyObject *unused) {
    return PyLong_FromLongLong(pawl_new_seal_id());
}

PyMethodDef fence_functions[] = {
    {"new_seal_id", new_seal_id, METH_NOARGS, NULL},
    {"seal_directory", seal_directory, METH_VARARGS, NULL},
    {"draft_open", draft_open, METH_VARARGS, NULL},
    {"draft_write", draft_write, METH_VARARGS, NULL},
    {"draft_publish", draft_publish, METH_VARARGS, NULL},
    {"fence_sql", fence_sql, METH_VARARGS, NULL},
    {"seal_sql", seal_sql, METH_VARARGS, NULL},
    {"fence_lua", fence_lua, METH_VARARGS, NULL},
    {"seal_lua", seal_lua, METH_VARARGS, NULL},
    {"install_sql", install_sql, METH_O, NULL},
    {"classify", classify, METH_O, NULL},
    {0},
};
