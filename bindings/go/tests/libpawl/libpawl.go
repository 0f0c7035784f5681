// Package libpawl calls the C functions that package pawl has ported. A test cannot use cgo itself.
package libpawl

// #cgo pkg-config: libpawl
// #include <pawl_fence.h>
import "C"

import (
	"unsafe"

	"example.com/pawl"
)

// Call runs a function of pawl_fence.h. It does not free C's memory.
func Call(function, text string, grant pawl.Grant) (texts []string, err error) {
	cText := C.CString(text)
	cGrant := C.pawl_grant{
		size: C.sizeof_pawl_grant, lock: C.CString(grant.Name), token: C.int64_t(grant.Token),
		backend: C.CString(grant.Backend),
	}

	var code C.int
	var result **C.char
	failure := C.pawl_error{size: C.sizeof_pawl_error}
	switch function {
	case "fence":
		code = C.pawl_fence_sql(cText, &cGrant, &result, &failure)
	case "seal":
		code = C.pawl_seal_sql(cText, &cGrant, C.PAWL_SEAL_REPEATABLE, &result, &failure)
	case "strict seal":
		code = C.pawl_seal_sql(cText, &cGrant, C.PAWL_SEAL_STRICT, &result, &failure)
	case "lua seal":
		code = C.pawl_seal_lua(&cGrant, C.PAWL_SEAL_REPEATABLE, &result, &failure)
	case "strict lua seal":
		code = C.pawl_seal_lua(&cGrant, C.PAWL_SEAL_STRICT, &result, &failure)
	case "install":
		code = C.pawl_install_sql(cText, &result, &failure)
	case "lua":
		code = C.pawl_fence_lua(cText, &cGrant, &result, &failure)
	case "classify":
		code = C.pawl_fence_classify(cText, &failure)
	}
	if code != C.PAWL_OK {
		return nil, &pawl.Error{Code: pawl.Code(code), Message: C.GoString(&failure.message[0])}
	}

	for item := result; item != nil && *item != nil; {
		texts = append(texts, C.GoString(*item))
		item = (**C.char)(unsafe.Add(unsafe.Pointer(item), unsafe.Sizeof(*item)))
	}
	return texts, nil
}

// Strerror calls pawl_strerror.
func Strerror(code int) string { return C.GoString(C.pawl_strerror(C.int(code))) }
