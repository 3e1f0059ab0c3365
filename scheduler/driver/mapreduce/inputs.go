package mapreduce

import (
	"bufio"
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
	"syscall"

	"missingos/srv/dc"
	"missingos/srv/dc/pathname"
)

// An input is a file as the plan has found it.
type input struct {
	name  string
	size  int64
	inode uint64
}

func inputOf(name string, info fs.FileInfo) input {
	return input{name, info.Size(), info.Sys().(*syscall.Stat_t).Ino}
}

func inputError(name string, err error) error {
	if e, ok := errors.AsType[*fs.PathError](err); ok {
		err = e.Err
	}
	return fmt.Errorf("input %s: %w", printable(name), err)
}

func printable(name string) string { return strings.ReplaceAll(name, "\n", `\n`) }

// eachInput visits the files of the job in order.
func (j *Job) eachInput(visit func(input) error) error {
	for _, pattern := range j.Input {
		names, err := j.glob(pathname.Clean(pattern))
		if err != nil {
			return inputError(pattern, err)
		}
		for _, name := range names {
			if err := j.walk(name, visit); err != nil {
				return err
			}
		}
	}
	if j.InputList == "" {
		return nil
	}
	list, err := os.Open(j.local(j.InputList))
	if err != nil {
		return inputError(j.InputList, err)
	}
	defer list.Close()
	return readList(list, pathname.Dir(j.InputList), func(name string) error { return j.walk(name, visit) })
}

func absent(err error) bool { return errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) }

// glob expands a pattern as the shell does, unless a file has that very name. filepath.Glob would ignore I/O errors,
// and so leave out files.
func (j *Job) glob(pattern string) (names []string, _ error) {
	if _, err := os.Lstat(j.local(pattern)); !absent(err) || !strings.ContainsAny(pattern, "*?[") {
		return []string{pattern}, err
	}
	dirs, err := j.glob(pathname.Dir(pattern))
	if err != nil {
		return nil, err
	}
	last := strings.ReplaceAll(path.Base(pattern), "[!", "[^")
	for _, dir := range dirs {
		entries, err := os.ReadDir(j.local(dir))
		if err != nil && !absent(err) {
			return nil, err
		}
		for _, e := range entries {
			if ok, _ := path.Match(last, e.Name()); ok && (e.Name()[0] != '.' || last[0] == '.') {
				names = append(names, pathname.Join(dir, e.Name()))
			}
		}
	}
	if slices.Sort(names); len(names) == 0 {
		return nil, syscall.ENOENT
	}
	return names, nil
}

// walk visits a file, or those below a directory whose names do not begin with a dot. It follows symbolic links.
func (j *Job) walk(name string, visit func(input) error) error {
	info, err := os.Stat(j.local(name))
	switch {
	case err != nil:
		return inputError(name, err)
	case info.Mode().IsRegular():
		return visit(inputOf(name, info))
	case !info.IsDir():
		return permanentf("input %s is neither a file nor a directory", printable(name))
	}
	entries, err := os.ReadDir(j.local(name))
	if err != nil {
		return inputError(name, err)
	}
	for _, e := range entries {
		if e.Name()[0] == '.' {
			continue
		}
		if err := j.walk(pathname.Join(name, e.Name()), visit); err != nil {
			return err
		}
	}
	return nil
}

// readList visits names that end with a newline or, if the first does, with NUL. Relative ones begin at dir.
func readList(r io.Reader, dir string, visit func(name string) error) error {
	in, end := bufio.NewReaderSize(r, 2*dc.MaxPathBytes), byte('\n')
	head, _ := in.Peek(dc.MaxPathBytes + 1)
	if bytes.IndexByte(head, 0) >= 0 {
		end = 0
	}
	if mark := "\ufeff"; bytes.HasPrefix(head, []byte(mark)) {
		_, _ = in.Discard(len(mark))
	}
	for {
		line, err := in.ReadSlice(end)
		if errors.Is(err, bufio.ErrBufferFull) {
			return permanentf("input-list: %.60q... is too long for a path (MaxPathBytes)", line)
		} else if err == io.EOF && len(line) == 0 {
			return nil
		} else if err != nil && err != io.EOF {
			return err
		}
		name := string(bytes.TrimSuffix(line, []byte{end}))
		if end == '\n' {
			name = strings.TrimSuffix(name, "\r")
		}
		if name == "" {
			continue
		}
		if !path.IsAbs(name) {
			name = pathname.Join(dir, name)
		}
		name = pathname.Clean(name)
		if !strings.HasPrefix(name, "/dc/data/") || !strings.HasPrefix(path.Clean(name), "/dc/data/") {
			return permanentf("input-list: %q is not in /dc/data", name)
		}
		if err := visit(name); err != nil {
			return err
		}
	}
}

// openInput opens a file that must still be the one that was planned. It may have grown.
func (j *Job) openInput(in input) (*os.File, error) {
	f, err := os.Open(j.local(in.name))
	if err != nil {
		return nil, err
	}
	info, err := f.Stat()
	if err != nil || inputOf("", info).inode != in.inode || info.Size() < in.size {
		f.Close()
		return nil, cmp.Or(err, errChanged)
	}
	return f, nil
}

var errChanged error = exitError{errors.New("the file was replaced or truncated while the job ran"), exitPermanent}
