#include "base/ticket.h"
#include "base/error.h"
#include "base/sha256.h"
#include "os/random.h"
#include <stdio.h>
#include <string.h>

#define PREFIX "pawl_"

enum {
    SECRET_BYTES = 16,
    CHECKSUM_BYTES = 4,
    SECRET_OFFSET = sizeof PREFIX - 1,
    CHECKSUM_OFFSET = SECRET_OFFSET + 2 * SECRET_BYTES,
    LENGTH = CHECKSUM_OFFSET + 2 * CHECKSUM_BYTES
};

static void format_checksum(const char *ticket, const char *scheme, const char *name, char *ret) {
    char text[CHECKSUM_OFFSET + 32 + 512];
    unsigned char digest[32];
    snprintf(text, sizeof text, "%.*s %s:%s", CHECKSUM_OFFSET, ticket, scheme, name);
    sha256(text, strlen(text), digest);
    hex_encode(digest, CHECKSUM_BYTES, ret);
}

void ticket_create(const char *scheme, const char *name, char ret[PAWL_TICKET_SIZE]) {
    unsigned char secret[SECRET_BYTES];
    random_bytes(secret, sizeof secret);
    hex_encode(secret, sizeof secret, stpcpy(ret, PREFIX));
    format_checksum(ret, scheme, name, ret + CHECKSUM_OFFSET);
}

bool ticket_starts(const char *text) {
    return strncmp(text, PREFIX, SECRET_OFFSET) == 0 &&
           SECRET_OFFSET + strspn(text + SECRET_OFFSET, "0123456789abcdef") == LENGTH;
}

int ticket_check(const char *text, const char *scheme, const char *name, pawl_error *error) {
    if (!ticket_starts(text) || text[LENGTH])
        return error_set(error, PAWL_EINVALID, NULL,
                         "the ticket is %s; pass the %d characters that detaching returned",
                         *text ? "malformed" : "empty", LENGTH);

    char checksum[2 * CHECKSUM_BYTES + 1];
    format_checksum(text, scheme, name, checksum);
    if (strcmp(checksum, text + CHECKSUM_OFFSET) == 0) return PAWL_OK;
    return error_set(error, PAWL_EINVALID, NULL,
                     "the ticket is not for '%.200s' on the %s backend; use the name and the URL "
                     "of the lock that was detached",
                     name, scheme);
}

void ticket_derive_owner(const char *ticket, unsigned char ret[16]) {
    unsigned char digest[32];
    sha256(ticket, LENGTH, digest);
    memcpy(ret, digest, 16);
}
