/* Marks the symbols that libpawl.so exports. All others are hidden. */
#ifndef PAWL_BASE_EXPORT_H
#define PAWL_BASE_EXPORT_H
#ifndef PAWL_EXPORT
#define PAWL_EXPORT __attribute__((visibility("default")))
#endif
#endif
