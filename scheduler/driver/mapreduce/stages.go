package mapreduce

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/mapreduce/shuffle"
)

// sortShare is the fraction of a task's memory that its sorters take. The rest is mostly for the commands.
const sortShare = 4

func (t *task) mapSplit(n, splits int) error {
	s, err := t.openSplit(n)
	if err != nil {
		return err
	}
	defer s.close()
	fmt.Fprintf(t.stdout, "split %d of %d: %s\n", n, splits, s.description)
	hasLines := true
	if n > 0 {
		if hasLines, err = s.skipLine(); err != nil {
			return err
		}
	}
	run := func(name string, words []string, feed func(io.Writer) error, drain func(io.Reader) error) error {
		if !hasLines {
			return nil
		}
		return t.command(name, words, n, splits).run(feed, drain)
	}
	defer s.warn(t.stderr)
	if t.Reducers == 0 {
		return t.commit(t.partFile(n), func(w io.Writer) error { return run("map", t.Map, s.copyTo, copyTo(w)) })
	}
	return t.commit(t.shuffleFile(n), func(w io.Writer) error {
		memory := t.MemoryBytes / sortShare
		if t.Combine != nil {
			memory /= 2
		}
		mapped := shuffle.NewSorter(memory)
		defer mapped.Close()
		if err := run("map", t.Map, s.copyTo, mapped.Add); err != nil {
			return err
		}
		if t.Combine == nil {
			return mapped.WriteFile(w)
		}
		combined := shuffle.NewSorter(memory) // a combiner may print in any order
		defer combined.Close()
		if err := run("combine", t.Combine, mapped.WriteLines, combined.Add); err != nil {
			return err
		}
		return combined.WriteFile(w)
	})
}

func (t *task) reduce(n, splits int) error {
	fmt.Fprintf(t.stdout, "reducer %d of %d\n", n, t.Reducers)
	files := make([]string, splits)
	for i := range files {
		files[i] = t.shuffleFile(i)
	}
	feed := func(w io.Writer) error { return shuffle.WritePartition(w, files, n, t.Reducers) }
	return t.commit(t.partFile(n), func(w io.Writer) error {
		return t.command("reduce", t.Reduce, n, t.Reducers).run(feed, copyTo(w))
	})
}

func copyTo(w io.Writer) func(io.Reader) error {
	return func(r io.Reader) error {
		_, err := io.Copy(w, r)
		return err
	}
}

// publish renames the complete output to its place. If it is gone from the scratch directory, an earlier attempt has
// done that.
func (t *task) publish() error {
	err := renameNew(t.scratch(outputDir), t.local(t.Output))
	switch _, left := os.Lstat(t.scratch(outputDir)); {
	case err == nil || errors.Is(left, fs.ErrNotExist):
		fmt.Fprintln(t.stdout, "published", t.Output)
		return nil
	case errors.Is(err, fs.ErrExist):
		return t.outputExists()
	}
	return err
}

func (j *Job) outputExists() error {
	return permanentf("output %s already exists; remove it, or choose another name", j.Output)
}

// commit creates a result, whole and durable, unless another attempt does so first. Results are never replaced,
// because all reducers must read the same output of a mapper.
func (t *task) commit(name string, write func(io.Writer) error) error {
	temporary := func(attempt int) string { return t.scratch(fmt.Sprintf("task-%d.%d", t.number, attempt)) }
	if t.attempt > 1 {
		_ = os.Remove(temporary(t.attempt - 1))
	}
	if _, err := os.Lstat(name); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	mine := temporary(t.attempt)
	err := writeSynced(mine, write)
	if killed := t.checkMemory(); killed != nil { // it also explains why a command has failed
		err = killed
	}
	if err == nil {
		if err = renameNew(mine, name); err == nil {
			return nil
		}
	}
	if _ = os.Remove(mine); errors.Is(err, fs.ErrExist) {
		return nil
	}
	return err
}

func writeSynced(name string, write func(io.Writer) error) error {
	f, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o666)
	if err != nil {
		return err
	}
	defer f.Close()
	w := bufio.NewWriterSize(struct{ io.Writer }{f}, bufferBytes) // the file's ReadFrom would bypass the buffer
	if err := write(w); err != nil {
		return err
	}
	return cmp.Or(w.Flush(), f.Sync(), f.Close())
}

func renameNew(from, to string) error {
	for {
		switch err := unix.Renameat2(unix.AT_FDCWD, from, unix.AT_FDCWD, to, unix.RENAME_NOREPLACE); err {
		case nil:
			return nil
		case unix.EINTR:
		default:
			return &os.LinkError{Op: "rename", Old: from, New: to, Err: err}
		}
	}
}
