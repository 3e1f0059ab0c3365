package daemonfs

import (
	"context"
	"io"
	"io/fs"
	"path"
	"time"

	"missingos/fs/datafs/internal/service"
	"missingos/srv/dc/file"
)

// FS gives the files for reading by package io/fs, as long as ctx lasts. Sys of a file's information is its file.Attr.
func (f Files) FS(ctx context.Context) fs.FS { return ioFS{f, ctx} }

type ioFS struct {
	files Files
	ctx   context.Context // io/fs has no way to pass one
}

var (
	_ fs.ReadDirFS  = ioFS{}
	_ fs.ReadLinkFS = ioFS{}
)

func (f ioFS) Open(name string) (fs.File, error) {
	a, err := f.files.readable(f.ctx, name, true)
	if err != nil {
		return nil, err
	}
	return &ioFile{fs: f, info: ioInfo{path.Base(name), a}}, nil
}

func (f ioFS) Lstat(name string) (fs.FileInfo, error) {
	a, err := f.files.walk(f.ctx, name, false)
	return ioInfo{path.Base(name), a}, err
}

func (f ioFS) ReadLink(name string) (string, error) {
	a, err := f.files.readable(f.ctx, name, false)
	if err != nil {
		return "", err
	}
	target, err := f.files.cfg.Node.Readlink(f.ctx, a.Ino)
	return string(target), err
}

func (f ioFS) ReadDir(name string) (all []fs.DirEntry, err error) {
	names := f.files.cfg.Node
	a, err := f.files.readable(f.ctx, name, true)
	for after, more := "", true; more && err == nil; {
		var page []file.Entry
		page, err = names.List(f.ctx, a.Ino, after, service.DirPage)
		for _, e := range page {
			all, after = append(all, fs.FileInfoToDirEntry(ioInfo{e.Name, e.Attr})), e.Name
		}
		more = len(page) == service.DirPage
	}
	return all, err
}

type ioFile struct {
	fs   ioFS
	info ioInfo
	off  int64
}

func (f *ioFile) Stat() (fs.FileInfo, error) { return f.info, nil }
func (f *ioFile) Close() error               { return nil }

func (f *ioFile) Read(p []byte) (int, error) {
	if err := f.fs.ctx.Err(); err != nil {
		return 0, err
	}
	n, err := f.fs.files.readAt(f.fs.ctx, f.info.attr.Ino, p, f.off)
	f.off += int64(n)
	if err == nil && n < len(p) {
		err = io.EOF
	}
	return n, err
}

type ioInfo struct {
	name string
	attr file.Attr
}

func (i ioInfo) Name() string       { return i.name }
func (i ioInfo) Size() int64        { return i.attr.Size }
func (i ioInfo) ModTime() time.Time { return time.Unix(0, i.attr.Mtime) }
func (i ioInfo) IsDir() bool        { return i.attr.IsDir() }
func (i ioInfo) Sys() any           { return i.attr }

func (i ioInfo) Mode() fs.FileMode {
	kinds := map[uint32]fs.FileMode{file.Regular: 0, file.Dir: fs.ModeDir, file.Symlink: fs.ModeSymlink}
	kind, ok := kinds[i.attr.Mode&file.TypeMask]
	if !ok {
		kind = fs.ModeIrregular
	}
	return kind | fs.FileMode(i.attr.Mode).Perm()
}
