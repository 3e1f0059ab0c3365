package ctl

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"io/fs"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

// importScript runs the commands in $1, and meanwhile prints how many MiB of the disk are used. It ends them at their
// fifth complaint, since they would go on with every file when the disk is full.
const importScript = `export LC_ALL=C
while sleep 1; do df -BM --output=used . | tail -n 1; done 2> /dev/null &
{ sh -ec "$1" 2>&1 && : > /tmp/copied; } | head -n 5 >&2
kill $!
[ -e /tmp/copied ]`

// tarOptions are those of both sides of the copy of a local directory.
var tarOptions = []string{"--numeric-owner", "--acls", "--xattrs", "--xattrs-include=user.*", "-f", "-"}

// An importScan is the directory as the caller sees it.
type importScan struct {
	files   int
	bytes   int64                  // without holes
	digest  uint64                 // of all names, sizes and times of change
	foreign map[fileOwner][]string // the paths in /dc/data whose user or group is not the task's, quoted for the shell
}

func (o *volumeImport) scan(ctx context.Context) (*importScan, error) {
	s, digest, linked := &importScan{foreign: map[fileOwner][]string{}}, fnv.New64a(), map[uint64]bool{}
	defer o.env.showLine("")
	err := filepath.WalkDir(o.from.local, func(path string, e fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := e.Info()
		if err != nil {
			return err
		}
		st, owner := info.Sys().(*syscall.Stat_t), fileOwnerOf(info)
		fmt.Fprintln(digest, path, st.Size, st.Mtim, st.Ctim)
		if info.Mode().IsRegular() && !linked[st.Ino] {
			s.bytes += min(st.Size, st.Blocks*512)
			if st.Nlink > 1 {
				linked[st.Ino] = true
			}
		}
		if owner != o.user && o.from.spec != "" {
			name := strings.TrimPrefix(path, o.from.local)
			s.foreign[owner] = append(s.foreign[owner], "'."+strings.ReplaceAll(name, "'", `'\''`)+"'")
		}
		if s.files++; s.files%1000 == 0 {
			o.env.showLine(fmt.Sprint(s.files, " files examined"))
		}
		return ctx.Err()
	})
	s.digest = digest.Sum64()
	return s, err
}

// chowns returns the commands that restore the owners which the task cannot see. A group that an image has recorded
// stays.
func (s *importScan) chowns(user fileOwner) io.Reader {
	var script bytes.Buffer
	for owner, paths := range s.foreign {
		change := owner.String()
		if owner.uid == user.uid {
			change = fmt.Sprintf("--from=:%d :%d", user.gid, owner.gid)
		}
		for some := range slices.Chunk(paths, 100) {
			fmt.Fprintln(&script, "chown -h", change, strings.Join(some, " "))
		}
	}
	return &script
}

func (o *volumeImport) copyFiles(ctx context.Context, scan *importScan) error {
	if o.from.spec != "" {
		o.Volumes[dirTarget] = diskVolume{Source: o.from.spec, Ino: o.from.ino, ReadOnly: true}
		// With -a alone, cp says nothing about an attribute that it cannot copy.
		return o.runCopy(ctx, scan, "cp -a --preserve=xattr "+dirTarget+"/. .; sh -e", scan.chowns(o.user))
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	tar := exec.CommandContext(ctx, "tar", slices.Concat(tarOptions, []string{"-c", "--sparse", "."})...)
	var complaints bytes.Buffer
	tar.Dir, tar.Stderr = descriptorPath(o.from.dir), &complaints
	tar.Env = append(tar.Environ(), "TAR_OPTIONS=")
	archive, err := tar.StdoutPipe()
	if err == nil {
		err = tar.Start()
	}
	if err != nil {
		return err
	}
	extract := "set -f; tar -x --warning=no-timestamp " + strings.Join(tarOptions, " ")
	if err = o.runCopy(ctx, scan, extract, archive); err != nil {
		cancel()
	}
	if failed := tar.Wait(); failed != nil && err == nil {
		err = fmt.Errorf("no disk was made, because tar could not read all of %s: %v", o.from.local, failed)
	}
	_, _ = complaints.WriteTo(o.env.Stderr)
	return err
}

// runCopy takes any complaint for a failure, because tar only warns of attributes that it cannot set.
func (o *volumeImport) runCopy(ctx context.Context, scan *importScan, commands string, input io.Reader) error {
	if o.owner != nil {
		commands += fmt.Sprintf("; chown -hR --from=%d %s .", o.from.owner.uid, o.owner)
	}
	progress := &importProgress{line: newProgressLine(o.env), totalMiB: int(scan.bytes / dc.MiB)}
	defer progress.end()
	var complaints bytes.Buffer
	streams := *o.env
	streams.Stdin, streams.Stdout, streams.Stderr, streams.JSON = input, progress, &complaints, false
	err := o.run(ctx, o.env, &streams, []string{"/bin/sh", "-c", importScript, "import", commands}, false)
	if _, exited := errors.AsType[exitError](err); err != nil && !exited {
		return err
	}
	switch text := strings.TrimSpace(complaints.String()); {
	case err == nil && text == "":
		return nil
	case strings.Contains(text, "No space left on device") || strings.Contains(text, ": Wrote only "):
		return fmt.Errorf("a disk of %s is too small for %d files and directories with %s; give a larger --disk",
			work.Disk.Format(o.sizeMiB), scan.files, sizeText(float64(scan.bytes)))
	default:
		return fmt.Errorf("no disk was made, because the copy as user %d has failed:\n%s", o.user.uid,
			cmp.Or(strings.ReplaceAll(text, dirTarget+"/.", o.from.spec), "it was killed; see --memory"))
	}
}

// importProgress shows what importScript prints. An interrupted session may write to it after end.
type importProgress struct {
	totalMiB int

	mu   sync.Mutex
	line *progressLine
}

func (p *importProgress) Write(text []byte) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if used, err := strconv.Atoi(strings.Trim(string(text), " M\n")); err == nil && p.line != nil {
		p.line.show(min(used, p.totalMiB), p.totalMiB, "MiB copied")
	}
	return len(text), nil
}

func (p *importProgress) end() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.line.clear()
	p.line = nil
}
