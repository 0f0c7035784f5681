package tests

import (
	"bytes"
	"context"
	"io"
	"os"
	"runtime"
	"strings"
	"testing"
	"testing/iotest"

	"example.com/pawl"
)

func TestSealOnADirectory(t *testing.T) {
	directory := t.TempDir()
	testStore(t, pawl.Files{SingleUse: true}.Directory(directory), func(lock pawl.GrantSource) error {
		return pawl.Files{}.Replace(ctx, lock, strings.NewReader("new"), directory+"/file")
	})
}

func TestOneAcquisitionSealsNestedDirectories(t *testing.T) {
	locks, parent := open(t, serviceURL(t, "mem")), t.TempDir()
	expect(t, os.Mkdir(parent+"/child", 0o755), nil)
	seal := pawl.Seal(pawl.Files{}.Directory(parent+"/child"), pawl.Files{}.Directory(parent))

	expect(t, locks.Do(ctx, "a", doNothing, seal), nil)
	expect(t, locks.Do(ctx, "a", doNothing, seal), nil)
}

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(buffer []byte) (int, error) { return f(buffer) }

func cancelling(source io.Reader, cancel func()) io.Reader {
	return readerFunc(func(buffer []byte) (int, error) {
		cancel()
		return source.Read(buffer)
	})
}

func TestARetryCannotPublishTheRestOfAReader(t *testing.T) {
	directory := t.TempDir()
	files, file := pawl.Files{}, directory+"/file"
	memClient := open(t, serviceURL(t, "mem"))
	lock := must(memClient.Lock(ctx, "a", pawl.Seal(files.Directory(directory))))

	// The retry may use another wrapper of the same source.
	source := bytes.NewReader(make([]byte, 200_000))
	limited, cancel := context.WithCancel(ctx)
	expect(t, files.Replace(limited, lock, cancelling(source, cancel), file), context.Canceled)
	expect(t, files.Replace(ctx, lock, source, file), pawl.ErrInvalid)

	// This pipe has no end, so only closing it lets the first call return.
	reader, writer := io.Pipe()
	go writer.Write(make([]byte, 200_000))
	flaky := struct {
		io.Reader
		io.Closer
	}{iotest.TimeoutReader(reader), reader}
	expect(t, files.Replace(ctx, lock, flaky, file), iotest.ErrTimeout)
	go writer.Close()
	expect(t, files.Replace(ctx, lock, flaky, file), io.ErrClosedPipe)

	expect(t, errorOf(os.Stat(file)), os.ErrNotExist)
}

func TestOnlyACompleteStreamReplacesAFile(t *testing.T) {
	directory := t.TempDir()
	files, file := pawl.Files{Writer: "ana"}, directory+"/file"
	memClient := open(t, serviceURL(t, "mem"))
	lock := must(memClient.Lock(ctx, "a", pawl.Seal(files.Directory(directory))))
	for _, empty := range []io.Reader{bytes.NewReader(nil), strings.NewReader("")} {
		expect(t, files.Replace(ctx, lock, empty, file), nil)
		equal(t, must(os.Stat(file)).Size(), 0)
	}

	old := bytes.Repeat([]byte("old\x00."), 50000)
	source := bytes.NewReader(old)
	expect(t, files.Replace(ctx, lock, iotest.DataErrReader(source), file), nil)
	descriptors := len(must(os.ReadDir("/dev/fd")))

	failing := io.MultiReader(strings.NewReader("half"), iotest.ErrReader(io.ErrUnexpectedEOF))
	expect(t, files.Replace(ctx, lock, failing, file), io.ErrUnexpectedEOF)
	for _, last := range []io.Reader{strings.NewReader("x"), iotest.DataErrReader(strings.NewReader("x"))} {
		limited, cancel := context.WithCancel(ctx)
		expect(t, files.Replace(limited, lock, cancelling(last, cancel), file), context.Canceled)
	}
	for _, empty := range []io.Reader{nil, source, new(bytes.Buffer), io.MultiReader()} {
		expect(t, files.Replace(ctx, lock, empty, file), pawl.ErrInvalid)
	}
	expect(t, pawl.Files{SingleUse: true}.Replace(ctx, lock, strings.NewReader("again"), file), pawl.ErrStaleToken)

	equal(t, bytes.Equal(must(os.ReadFile(file)), old), true)
	equal(t, len(must(os.ReadDir(directory))), 2) // with .pawl-fences
	equal(t, len(must(os.ReadDir("/dev/fd"))) <= descriptors, true)
}

func TestMemoryDoesNotGrowWithAFile(t *testing.T) {
	directory := t.TempDir()
	memClient := open(t, serviceURL(t, "mem"))
	lock := must(memClient.Lock(ctx, "a", pawl.Seal(pawl.Files{}.Directory(directory))))
	endless := readerFunc(func(buffer []byte) (int, error) { return len(buffer), nil })

	for _, size := range []int64{32 << 20, 1} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		expect(t, pawl.Files{}.Replace(ctx, lock, io.LimitReader(endless, size), directory+"/file"), nil)
		runtime.ReadMemStats(&after)

		equal(t, must(os.Stat(directory+"/file")).Size(), size)
		equal(t, after.TotalAlloc-before.TotalAlloc < 8<<20, true)
	}
}
