package shuffle

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
)

// The ranges of the reducers come from the indexes of up to sampleFiles files, thinned to about sampleMarks marks. All
// reducers of a job must compute the same ranges, so a change to this computation needs a new magic.
const (
	sampleFiles = 1024
	sampleMarks = 32 << 10
)

// A keyRange has the records whose shortKey is at least from, and less than to.
type keyRange struct{ from, to string }

// WritePartition writes the sorted lines of one of several reducers, from the shuffle files of all mappers. The
// reducers get consecutive ranges of keys, with about equal numbers of bytes.
func WritePartition(w io.Writer, files []string, reducer, reducers int) error {
	var sample []mark
	var err error
	if reducers > 1 {
		if sample, err = sampleKeys(files); err != nil {
			return err
		}
	}
	keys := keyRange{boundary(sample, reducer, reducers), boundary(sample, reducer+1, reducers)}
	if len(files) <= fanIn {
		return writeLines(w, func(emit emitter) error { return mergeFiles(files, keys, emit) })
	}
	var s spill
	defer func() { s.file.Close() }()
	for some := range slices.Chunk(files, fanIn) {
		if err := s.add(func(emit emitter) error { return mergeFiles(some, keys, emit) }); err != nil {
			return err
		}
	}
	return writeLines(w, s.merge)
}

func sampleKeys(files []string) (sample []mark, _ error) {
	count := min(len(files), sampleFiles)
	for i := range count {
		f, x, err := openFile(files[i*len(files)/count])
		if err != nil {
			return nil, err
		}
		f.Close()
		step := 1 + len(x.marks)*count/sampleMarks
		for at, m := range x.marks {
			if at == 0 || (at+i)%step == 0 { // files with equal keys contribute different ones
				sample = append(sample, m)
			} else {
				sample[len(sample)-1].weight += m.weight
			}
		}
	}
	slices.SortStableFunc(sample, func(a, b mark) int { return cmp.Compare(a.key, b.key) })
	return sample, nil
}

// boundary is the key at which the range of a reducer begins.
func boundary(sample []mark, reducer, reducers int) string {
	if reducer == 0 {
		return ""
	}
	var total, before int64
	for _, m := range sample {
		total += m.weight
	}
	for _, m := range sample {
		if reducer < reducers && (before+m.weight/2)*int64(reducers) >= total*int64(reducer) {
			return m.key
		}
		before += m.weight
	}
	return strings.Repeat("\xff", maxMarkKey+1) // above every shortKey
}

func mergeFiles(files []string, keys keyRange, emit emitter) error {
	var runs []run
	for _, name := range files {
		f, x, err := openFile(name)
		if err != nil {
			return err
		}
		defer f.Close()
		runs = append(runs, x.cover(keys))
	}
	return merge(runs, func(r *record) error {
		if key := r.shortKey(); string(key) < keys.from || string(key) >= keys.to {
			return nil
		}
		return emit(r)
	})
}

func openFile(name string) (f *os.File, x *index, err error) {
	if f, err = os.Open(name); err != nil {
		return nil, nil, err
	}
	info, err := f.Stat()
	if err == nil {
		x, err = readIndex(f, info.Size())
	}
	if err != nil {
		f.Close()
		return nil, nil, fmt.Errorf("%s: %w", name, err)
	}
	return f, x, nil
}
