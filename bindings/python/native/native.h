/* pawl._native exposes libpawl's functions to the Python package. _native.pyi has the signatures.
 *
 * A handle is a capsule that owns one reference. A call's arguments keep the capsule alive, so no
 * other thread or finalizer can free a handle that is in use. */
#ifndef PAWL_PYTHON_NATIVE_H
#define PAWL_PYTHON_NATIVE_H
#define Py_LIMITED_API 0x030a0000
#define PY_SSIZE_T_CLEAN
#include <Python.h>
#include <exit.h>
#include <pawl_binding.h>

#define DEFAULT_WAIT 0

#define WITHOUT_GIL(statement)                                                                     \
    do {                                                                                           \
        PyThreadState *thread_state = PyEval_SaveThread();                                         \
        statement;                                                                                 \
        PyEval_RestoreThread(thread_state);                                                        \
    } while (0)

extern PyMethodDef client_functions[];
extern PyMethodDef lock_functions[];
extern PyMethodDef fence_functions[];

/* Raises the exception for a PAWL_E* code, and returns NULL. `name` is the lock's name,
 * or NULL. */
PyObject *raise_error(int code, const char *name, const pawl_error *error);
PyObject *raise_message(int code, const char *message);

/* Returns None for PAWL_OK, and raises otherwise. */
PyObject *none_or_raise(int code, const char *name, const pawl_error *error);

/* Returns a str, or None for NULL. Text from a server need not be valid UTF-8. */
PyObject *from_text(const char *text);

/* Appends `item` and drops the reference to it. Returns -1 on failure, or if `item` is NULL. */
int append_new(PyObject *list, PyObject *item);

/* Converters for the "O&" format. The results are borrowed from `object`. */
int to_text(PyObject *object, const char **ret);
int to_optional_text(PyObject *object, const char **ret);
int to_client(PyObject *object, pawl_client **ret);

#endif
