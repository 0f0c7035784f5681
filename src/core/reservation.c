#include "core/reservation.h"
#include "base/ticket.h"
#include <stdlib.h>

struct reservation *reservation_new(const struct lock_request *holder, const char *ticket,
                                    int64_t ttl_ms) {
    struct reservation *reservation = malloc(sizeof *reservation);
    if (!reservation) return NULL;

    *reservation = (struct reservation){
        .request = {.name = holder->name,
                    .name_len = holder->name_len,
                    .reserves = true,
                    .ttl_ms = ttl_ms,
                    .holder_info = reservation->holder_info},
        .grant.request = &reservation->request,
    };
    ticket_derive_owner(ticket, reservation->request.owner);

    struct holder_info parsed;
    pawl_entry entry = {.size = sizeof entry};
    holder_info_parse(holder->holder_info, &parsed, &entry);
    holder_info_encode_marked(HOLDER_INFO_DETACHED, entry.label, entry.pid,
                              reservation->holder_info);
    holder_info_free(&parsed);
    return reservation;
}
