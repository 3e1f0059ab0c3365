package shim

import (
	"io"
	"os"
	"slices"
	"strconv"
	"strings"
)

// Streams are a task's outputs.
var Streams = [...]string{"stdout", "stderr"}

// KeptSegments is how many files of an output there are at most. Each is named by the logical offset at which it begins: stdout, stdout@4194304, ...
const KeptSegments = 4

func segmentName(stream string, start int64) string {
	if start == 0 {
		return stream
	}
	return stream + "@" + strconv.FormatInt(start, 10)
}

// A keeper writes one output.
type keeper struct {
	dir     *os.Root
	stream  string
	segment int64
	file    *os.File
	end     int64
	lost    int // bytes that the disk did not take, not yet told of
}

func (k *keeper) pump(r io.ReadCloser, wrote func()) {
	buf := make([]byte, 1<<10)
	for {
		n, err := r.Read(buf)
		if err != nil {
			k.keep(nil)
			k.file.Close()
			r.Close()
			return
		}
		k.keep(buf[:n])
		if wrote(); n == len(buf) && n < 64<<10 {
			buf = make([]byte, 4*n)
		}
	}
}

// keep stores b, or drops it and says so later: a full disk does not stop a task.
func (k *keeper) keep(b []byte) {
	if k.lost > 0 && k.write([]byte("\n["+strconv.Itoa(k.lost)+" bytes are lost: the node's disk did not take them]\n")) > 0 {
		k.lost += len(b)
		return
	}
	k.lost = k.write(b)
}

func (k *keeper) write(b []byte) (left int) {
	for len(b) > 0 {
		if k.file == nil && !k.begin() {
			break
		}
		n, err := k.file.Write(b[:min(int64(len(b)), k.segment-k.end%k.segment)])
		if b, k.end = b[n:], k.end+int64(n); err != nil {
			break
		}
		if k.end%k.segment == 0 {
			k.file.Close()
			k.file = nil
		}
	}
	return len(b)
}

func (k *keeper) begin() bool {
	if old := k.end - KeptSegments*k.segment; old >= 0 {
		_ = k.dir.Remove(segmentName(k.stream, old))
	}
	var err error
	k.file, err = k.dir.OpenFile(segmentName(k.stream, k.end), os.O_WRONLY|os.O_CREATE, 0o600)
	return err == nil
}

// ReadOutput tells which offsets of an output are kept in a task's directory, and reads from off if that is among them, not beyond the end of a segment.
func ReadOutput(dir, stream string, off int64, limit int) (data []byte, start, end int64, err error) {
	for range 10 { // a segment may go while it is looked at
		var starts []int64
		if starts, err = segments(dir, stream); len(starts) == 0 {
			return nil, 0, 0, err
		}
		if data, end, err = readSegment(dir+"/", stream, starts, off, limit); !os.IsNotExist(err) {
			return data, starts[0], end, err
		}
	}
	return nil, 0, 0, err
}

func segments(dir, stream string) (starts []int64, err error) {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if name, digits, _ := strings.Cut(e.Name(), "@"); name == stream {
			start, _ := strconv.ParseInt(digits, 10, 64)
			starts = append(starts, start)
		}
	}
	slices.Sort(starts)
	return starts, err
}

func readSegment(dir, stream string, starts []int64, off int64, limit int) (data []byte, end int64, err error) {
	last, err := os.Stat(dir + segmentName(stream, starts[len(starts)-1]))
	if err != nil {
		return nil, 0, err
	}
	end = starts[len(starts)-1] + last.Size()
	if off < starts[0] || off >= end || limit == 0 {
		return nil, end, nil
	}
	after, _ := slices.BinarySearch(starts, off+1)
	f, err := os.Open(dir + segmentName(stream, starts[after-1]))
	if err != nil {
		return nil, 0, err
	}
	defer f.Close()
	data = make([]byte, min(int64(limit), end-off))
	n, err := f.ReadAt(data, off-starts[after-1])
	if err == io.EOF {
		err = nil
	}
	return data[:n], end, err
}
