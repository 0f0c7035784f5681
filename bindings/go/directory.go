package pawl

import (
	"bytes"
	"context"
	"io"
	"strings"
	"sync/atomic"

	"example.com/pawl/internal/engine"
)

var directoryThreads = make(threadLimit, 16)

// directoryWaitMs limits the wait for other writers, if the context has no deadline.
const directoryWaitMs = 10000

var errNoFiles = newError(ErrUnsupported, "file: and the fences of directories need Linux or macOS; "+
	`use the URL of a server, or "mem:" within one process, and keep fenced data in a database`)

func refuseDirectories() error {
	if !engine.HasFiles {
		return errNoFiles
	}
	return refuseBubble()
}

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
	if err := refuseDirectories(); err != nil {
		return err
	}
	result, err := call(func(t *engine.Thread) int32 {
		return t.Xgo_open_draft(t.Text(path), t.Text(grant.Name), grant.Token, t.Text(grant.Backend),
			engine.Bool(f.SingleUse), t.OptionalText(f.Writer), timeLeft(ctx, directoryWaitMs), t.Error)
	})
	if err != nil {
		return err
	}
	draft := int32(result.Number())
	closeDraft := func(t *engine.Thread) { t.Xpawl_draft_close(draft) }

	// The publishing goroutine can outlive this call, or never start. Whichever takes the draft closes it.
	var taken atomic.Bool
	defer func() {
		if !taken.Swap(true) {
			engine.Call(closeDraft)
		}
	}()
	if err := fillDraft(ctx, draft, content); err != nil {
		return err
	}

	_, err = directoryThreads.run(ctx, func() (engine.Result, error) {
		if taken.Swap(true) {
			return engine.Result{}, contextError(ctx)
		}
		defer engine.Call(closeDraft)
		return call(func(t *engine.Thread) int32 { return t.Xpawl_draft_publish(draft, t.Error) })
	})
	return err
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

func fillDraft(ctx context.Context, draft int32, content io.Reader) error {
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

		_, err := call(func(t *engine.Thread) int32 {
			return t.Xpawl_draft_write(draft, t.Bytes(buffer[:size]), int32(size), t.Error)
		})
		if err != nil || readErr == io.EOF {
			return err
		}
	}
	return contextError(ctx)
}

func (d directory) Seal(ctx context.Context, lock GrantSource) error {
	if err := refuseDirectories(); err != nil {
		return err
	}

	return forEachGrant(lock, func(grant Grant) error {
		isStrict := engine.Bool(grant.isStrict())
		_, err := directoryThreads.run(ctx, func() (engine.Result, error) {
			return call(func(t *engine.Thread) int32 {
				return t.Xgo_seal_directory(t.Text(d.path), t.Text(grant.Name), grant.Token, t.Text(grant.Backend),
					isStrict, grant.sealID, t.OptionalText(d.files.Writer), timeLeft(ctx, directoryWaitMs), t.Error)
			})
		})
		return err
	})
}
