#ifndef PAWL_BACKENDS_ETCD_SCAN_H
#define PAWL_BACKENDS_ETCD_SCAN_H
#include "backend.h"

call_submit_fn etcd_scan;
#endif
