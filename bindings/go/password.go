//go:build linux || darwin

package pawl

// #include <pawl.h>
import "C"

import (
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"unsafe"
)

// A request can outlive Close and still log in. A deleted cgo.Handle would panic then.
var (
	passwordSources sync.Map // from an ID to a passwordSource
	lastPasswordID  atomic.Uintptr
)

type passwordSource struct {
	read   func() string
	logger *slog.Logger
}

// addPasswordSource returns the ID for pawlGoPassword, or 0 if read is nil.
func addPasswordSource(read func() string, logger *slog.Logger) C.uintptr_t {
	if read == nil {
		return 0
	}
	id := C.uintptr_t(lastPasswordID.Add(1))
	passwordSources.Store(id, passwordSource{read, logger})
	return id
}

//export pawlGoPassword
func pawlGoPassword(buffer *C.char, size C.size_t, id C.uintptr_t) (code C.int) {
	value, found := passwordSources.Load(id)
	if !found {
		return C.PAWL_ECLOSED
	}
	source := value.(passwordSource)

	// A panic must not unwind libpawl's stack.
	defer func() {
		if failure := recover(); failure != nil {
			code = C.PAWL_EINVALID
			loggerOrDefault(source.logger).Error("pawl: the Password function failed",
				"logger", "pawl", "error", failure)
		}
	}()

	password := source.read()
	if len(password) >= int(size) || strings.ContainsRune(password, 0) {
		panic(fmt.Sprintf("a password must be shorter than %d bytes and have no NUL byte", size))
	}
	copy(unsafe.Slice((*byte)(unsafe.Pointer(buffer)), size), password+"\x00")
	return C.PAWL_OK
}
