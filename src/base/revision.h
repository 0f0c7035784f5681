/* The revisions of the SQL schemas.
 *
 * A schema stores its revision, and the oldest client that it serves. A client's revision is the
 * one that it installs. The client works if its revision lies between those two numbers. A schema
 * that stores no revision has revision 1, which is that of pawl 0.5.
 *
 * docs/internals/schemas.md explains how to add a revision. */
#ifndef PAWL_BASE_REVISION_H
#define PAWL_BASE_REVISION_H

#define POSTGRESQL_REVISION 3
#define POSTGRESQL_OLDEST_CLIENT 2

/* These are text, because they are pasted into statements. The statements that install a revision
 * store its oldest client. */
#define MYSQL_REVISION "2"
#define SQLITE_REVISION "2"

#define SCHEMA_OUTDATED                                                                            \
    "the schema is older than this version of pawl; to upgrade it, run pawl init URL, or call "    \
    "your binding's install"
#define SCHEMA_EXCLUDES "the schema no longer serves this version of pawl; upgrade pawl"
#endif
