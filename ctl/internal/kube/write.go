package kube

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"strings"
)

// recordFile has a checksum of each file that a conversion has written, in the format of sha256sum.
const recordFile = ".converted"

type file struct {
	text string
	mode fs.FileMode
}

func checksum(text string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(text))) }

// Write puts the specs and the files of ConfigMaps into dir. Without force it writes nothing if it would replace a file
// that is not as a conversion has left it.
func (r *Result) Write(dir string, force bool) error {
	if err := os.MkdirAll(dir, 0o777); err != nil {
		return err
	}
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	record, err := root.ReadFile(recordFile)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	written := map[string]string{}
	for line := range strings.Lines(string(record)) {
		if sum, name, ok := strings.Cut(strings.TrimRight(line, "\r\n"), "  "); ok {
			written[name] = sum
		}
	}
	if edited := r.edited(root, written); len(edited) > 0 && !force {
		return fmt.Errorf("nothing was written, because these files in %s have been edited: %s; "+
			"convert into another directory and compare, or replace them with --force", dir, strings.Join(edited, ", "))
	}
	var failed error
	for _, name := range sortedKeys(r.files) {
		if failed = r.files[name].write(root, name); failed != nil {
			break
		}
		written[name] = checksum(r.files[name].text)
	}
	record = nil
	for _, name := range sortedKeys(written) {
		record = fmt.Appendf(record, "%s  %s\n", written[name], name)
	}
	return errors.Join(failed, root.WriteFile(recordFile, record, 0o666))
}

func (r *Result) edited(root *os.Root, written map[string]string) (names []string) {
	for _, name := range sortedKeys(r.files) {
		old, err := root.ReadFile(name)
		same := err == nil && (string(old) == r.files[name].text || checksum(string(old)) == written[name])
		if !same && !errors.Is(err, fs.ErrNotExist) {
			names = append(names, name)
		}
	}
	return names
}

func (f file) write(root *os.Root, name string) error {
	if err := root.MkdirAll(path.Dir(name), 0o755); err != nil {
		return err
	}
	if err := root.WriteFile(name, []byte(f.text), f.mode); err != nil {
		return err
	}
	return root.Chmod(name, f.mode) // programs in the image must read it whatever the umask is
}
