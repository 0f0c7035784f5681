//go:build linux || darwin

package pawl

// #include <pawl_fence.h>
import "C"

import (
	"bytes"
	"context"
	"io"
	"strings"
	"sync/atomic"
	"unsafe"
)

var directoryThreads = make(threadLimit, 16)

// Replace replaces the file at path with content, if the lock has sealed its directory and the token
// is not stale. Readers and a crash see the old content or the new. An existing file keeps its mode
// and ACL. For a set of names, pass one of [Lock.Grants].
//
// Replace reads content in parts, until io.EOF. If a read fails or ctx ends before that, the file is
// unchanged. If ctx ends later, the file may still be replaced. The context cannot interrupt a read.
//
// If Replace stops in the middle of content, it closes content if that is an [io.Closer], and discards
// what it still yields. A retry with the same reader then fails, instead of publishing only the rest.
//
// A reader that yields no bytes is refused with [ErrInvalid], because it may have been read before.
// For an empty file, pass bytes.NewReader(nil) or strings.NewReader("").
func (f Files) Replace(ctx context.Context, lock GrantSource, content io.Reader, path string) error {
	if len(grantsOf(lock)) > 1 {
		return newError(ErrInvalid, "one lock name protects a file; pass one of the lock's Grants")
	}
	if content == nil {
		return newError(ErrInvalid, "the content is nil; pass a reader, such as bytes.NewReader(data)")
	}
	return forEachGrant(lock, func(grant Grant) error { return f.replace(ctx, grant, content, path) })
}

func (f Files) replace(ctx context.Context, grant Grant, content io.Reader, path string) error {
	var args arguments
	var draft *C.pawl_draft
	cPath := args.string(path)
	cGrant, options := f.native(ctx, grant, &args)
	options.single_use = cBool(f.SingleUse)
	err := args.call(func(e *C.pawl_error) C.int { return C.pawl_draft_open(cPath, cGrant, options, &draft, e) })
	if err != nil {
		return err
	}

	// The publishing goroutine can outlive this call, or never start. Whichever takes the draft closes it.
	var taken atomic.Bool
	defer func() {
		if !taken.Swap(true) {
			C.pawl_draft_close(draft)
		}
	}()
	if err := fillDraft(ctx, draft, content); err != nil {
		return err
	}

	return directoryThreads.run(ctx, func() error {
		if taken.Swap(true) {
			return contextError(ctx)
		}
		defer C.pawl_draft_close(draft)
		return call(func(e *C.pawl_error) C.int { return C.pawl_draft_publish(draft, e) })
	})
}

// isExplicitlyEmpty tells empty bytes from bytes that have been read. Size ignores the position.
func isExplicitlyEmpty(content io.Reader) bool {
	switch content := content.(type) {
	case *bytes.Reader:
		return content.Size() == 0
	case *strings.Reader:
		return content.Size() == 0
	}
	return false
}

// discard closes content first, so that it does not wait for the rest of a file or a connection.
func discard(content io.Reader) {
	if closer, ok := content.(io.Closer); ok {
		closer.Close()
	}
	io.Copy(io.Discard, content)
}

func fillDraft(ctx context.Context, draft *C.pawl_draft, content io.Reader) error {
	hasContent := isExplicitlyEmpty(content)
	buffer := make([]byte, 64<<10)
	isHalfRead := false
	defer func() {
		if isHalfRead {
			discard(content)
		}
	}()

	for ctx.Err() == nil {
		size, readErr := content.Read(buffer)
		isHalfRead = readErr != io.EOF
		if readErr != nil && readErr != io.EOF {
			return readErr
		}

		hasContent = hasContent || size > 0
		if readErr == io.EOF && !hasContent {
			return newError(ErrInvalid, "the reader yields no bytes, perhaps because it has been read; "+
				"open it again or call Seek, and for an empty file, pass bytes.NewReader(nil)")
		}

		part := buffer[:size]
		err := call(func(e *C.pawl_error) C.int {
			return C.pawl_draft_write(draft, unsafe.Pointer(&buffer[0]), C.size_t(len(part)), e)
		})
		if err != nil || readErr == io.EOF {
			return err
		}
	}
	return contextError(ctx)
}

func (d directory) Seal(ctx context.Context, lock GrantSource) error {
	return forEachGrant(lock, func(grant Grant) error {
		var mode C.pawl_seal_mode = C.PAWL_SEAL_REPEATABLE
		if grant.isStrict() {
			mode = C.PAWL_SEAL_STRICT
		}

		return directoryThreads.run(ctx, func() error {
			var args arguments
			path := args.string(d.path)
			cGrant, options := d.files.native(ctx, grant, &args)
			return args.call(func(e *C.pawl_error) C.int {
				return C.pawl_seal_directory(path, cGrant, mode, options, e)
			})
		})
	})
}

func newSealID() int64 { return int64(C.pawl_new_seal_id()) }

func (f Files) native(ctx context.Context, grant Grant, args *arguments) (*C.pawl_grant, *C.pawl_fence_options) {
	cGrant := C.pawl_grant{
		size:    C.sizeof_pawl_grant,
		lock:    args.string(grant.Name),
		token:   C.int64_t(grant.Token),
		backend: args.string(grant.Backend),
	}
	return &cGrant, &C.pawl_fence_options{
		size:    C.sizeof_pawl_fence_options,
		wait_ms: timeLeft(ctx, 10000),
		writer:  args.optionalString(f.Writer),
		seal_id: C.int64_t(grant.sealID),
	}
}
