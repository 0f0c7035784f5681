package engine

import (
	"encoding/binary"
	"math/bits"
	"os"

	"example.com/pawl/internal/libpawl"
)

const (
	wasmPage = 64 << 10

	// 1 GB, or 256 MB on a 32-bit CPU. A lock needs about 1 KB.
	maxMemory = 256 << 20 << (bits.UintSize/32*2 - 2)

	// No frame of C is so large that it could skip this.
	guardSize = wasmPage

	// The module's own stack and its constants, with room to spare.
	initialMemory = 2 << 20
)

var (
	order    = binary.LittleEndian
	reserved []byte // does not change once the module exists
	memory   []byte // the accessible part of reserved
)

func (h host) Xmemory() libpawl.Memory {
	// A limit on the address space, such as that of ulimit -v, can require a smaller range.
	var err error
	for size := maxMemory; reserved == nil && size >= initialMemory; size /= 2 {
		reserved, err = reserve(size)
	}
	if h.Grow(initialMemory/wasmPage, 0) < 0 {
		panic(os.NewSyscallError("cannot reserve memory", err))
	}
	return h
}

func (host) Slice() *[]byte { return &memory }

// Grow returns the previous number of pages, or -1.
func (host) Grow(pages, _ int64) int64 {
	start := len(memory)
	if pages > int64(len(reserved)-start)/wasmPage {
		return -1
	}

	end := start + int(pages)*wasmPage
	if end > start && setAccessible(reserved[start:end], true) != nil {
		return -1
	}
	memory = reserved[:end:end]
	return int64(start / wasmPage)
}

// protect makes a guard of the memory at address.
func protect(address int32) {
	if err := setAccessible(bytesAt(address, guardSize), false); err != nil {
		panic(err)
	}
}

// newStack returns the top of a stack that is never freed.
func newStack() int32 {
	guard := require(module.Xaligned_alloc(int32(os.Getpagesize()), guardSize+stackSize))
	protect(guard)
	return guard + guardSize + stackSize
}

func require(allocation int32) int32 {
	if allocation == 0 {
		panic("out of memory")
	}
	return allocation
}

func bytesAt(address, size int32) []byte { return reserved[address:][:size:size] }
func load32(address int32) int32         { return int32(order.Uint32(bytesAt(address, 4))) }
func load64(address int32) int64         { return int64(order.Uint64(bytesAt(address, 8))) }
func store32(address, value int32)       { order.PutUint32(bytesAt(address, 4), uint32(value)) }

// store64 stores consecutive values.
func store64(address int32, values ...int64) {
	for i, value := range values {
		order.PutUint64(bytesAt(address+8*int32(i), 8), uint64(value))
	}
}

// loadText returns "" for a null pointer.
func loadText(address int32) string {
	if address == 0 {
		return ""
	}

	// bytes.IndexByte reads ahead, and could touch a guard.
	end := address
	for reserved[end] != 0 {
		end++
	}
	return string(reserved[address:end])
}

// storeText stores as much as fits with a NUL, and returns the whole length, as snprintf does.
func storeText(address, size int32, text string) int32 {
	if size > 0 {
		target := bytesAt(address, size)
		target[copy(target[:size-1], text)] = 0
	}
	return int32(len(text))
}

// A fields reads the consecutive 32-bit fields of a struct.
type fields struct{ address int32 }

func (f *fields) number() int32 {
	f.address += 4
	return load32(f.address - 4)
}

func (f *fields) flag() bool   { return f.number() != 0 }
func (f *fields) text() string { return loadText(f.number()) }

// Usage describes what the engine holds, for tests.
type Usage struct{ Bytes, Descriptors, IDs int }

// CurrentUsage counts the memory that has ever been in use.
func CurrentUsage() (usage Usage) {
	Call(func(*Thread) { usage = Usage{len(memory), len(table) - len(freeSlots), len(registry)} })
	return usage
}
