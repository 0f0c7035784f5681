/* Module initialization, errors and conversions. */
#include "native.h"
#include <string.h>

PyObject *raise_error(int code, const char *name, const pawl_error *cause) {
    PyObject *errors = PyImport_ImportModule("pawl._errors");
    if (!errors) return NULL;

    PyObject *error =
        PyObject_CallMethod(errors, "from_code", "iNNNi", code, from_text(cause->message),
                            from_text(name), from_text(cause->holder), cause->reason);
    if (error) PyErr_SetObject((PyObject *)Py_TYPE(error), error);
    Py_XDECREF(error);
    Py_DECREF(errors);
    return NULL;
}

PyObject *raise_message(int code, const char *message) {
    pawl_error error = PAWL_ERROR_INIT;
    snprintf(error.message, sizeof error.message, "%s", message);
    return raise_error(code, NULL, &error);
}

PyObject *none_or_raise(int code, const char *name, const pawl_error *error) {
    return code ? raise_error(code, name, error) : Py_NewRef(Py_None);
}

PyObject *from_text(const char *text) {
    if (!text) return Py_NewRef(Py_None);
    return PyUnicode_DecodeUTF8(text, (Py_ssize_t)strlen(text), "replace");
}

int append_new(PyObject *list, PyObject *item) {
    int result = item ? PyList_Append(list, item) : -1;
    Py_XDECREF(item);
    return result;
}

int to_text(PyObject *object, const char **ret) {
    if (!PyUnicode_Check(object)) {
        PyErr_Format(PyExc_TypeError, "expected a str, not %R", Py_TYPE(object));
        return 0;
    }

    Py_ssize_t length;
    *ret = PyUnicode_AsUTF8AndSize(object, &length);
    if (*ret && strlen(*ret) == (size_t)length) return 1;

    PyErr_Clear();
    raise_message(PAWL_EINVALID,
                  "a name, label or URL must be valid Unicode without NUL characters");
    return 0;
}

int to_optional_text(PyObject *object, const char **ret) {
    *ret = NULL;
    return object == Py_None || to_text(object, ret);
}

static PyObject *metrics(PyObject *module, PyObject *unused) {
    for (size_t size = 65536;; size *= 2) {
        char *text = PyMem_Malloc(size);
        if (!text) return PyErr_NoMemory();

        size_t length = pawl_metrics(text, size);
        if (length < size) {
            PyObject *result = length > 0 ? from_text(text) : PyErr_NoMemory();
            PyMem_Free(text);
            return result;
        }
        PyMem_Free(text);
    }
}

static PyMethodDef functions[] = {
    {"metrics", metrics, METH_NOARGS, NULL},
    {0},
};

static PyModuleDef definition = {
    .m_base = PyModuleDef_HEAD_INIT,
    .m_name = "pawl._native",
    .m_methods = functions,
};

PyMODINIT_FUNC PyInit__native(void) {
    /* After Ctrl-C, Python kills itself with SIGINT, which would skip an atexit(3) handler. */
    if (Py_AtExit(exit_shut_down_clients) != 0)
        return PyErr_Format(PyExc_ImportError, "cannot register pawl's exit handler");

    PyObject *module = PyModule_Create(&definition);
    if (!module) return NULL;

    if (PyModule_AddFunctions(module, client_functions) ||
        PyModule_AddFunctions(module, lock_functions) ||
        PyModule_AddFunctions(module, fence_functions) ||
        PyModule_AddStringConstant(module, "VERSION", pawl_version()))
        Py_CLEAR(module);
    return module;
}
