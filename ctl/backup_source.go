package ctl

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"unicode/utf8"

	"google.golang.org/grpc"

	"missingos/ctl/internal/extract"
	"missingos/srv/backup"
	"missingos/srv/cut"
	"missingos/srv/dc/file"
)

// backupDataRoot begins the paths in backups, wherever the mount is.
const backupDataRoot = "/dc/data"

// backupPath turns the value of --path into a clean path that begins with backupDataRoot.
func (e *Env) backupPath(word string) (string, error) {
	mount, _ := e.mount() // a path that begins with /dc needs none
	mount, mountErr := filepath.Abs(cmp.Or(mount, "/dc"))
	path, err := filepath.Abs(word)
	if err = cmp.Or(mountErr, err); err != nil {
		return "", err
	}
	tree, rest, ok := splitTreePath(mount, path)
	if !ok {
		tree, rest, ok = splitTreePath("/dc", path)
	}
	switch {
	case !ok || tree != "data":
		return "", usagef("--path %s is not in /dc/data; only a backup of the whole cluster has the other trees", path)
	case slices.Contains(strings.Split(rest, "/"), ".dc"):
		return "", usagef("--path %s is in a directory .dc; only a backup of the whole cluster has those", path)
	case !utf8.ValidString(rest):
		return "", usagef("--path %q is not UTF-8; name a directory above it", path)
	}
	return filepath.Join(backupDataRoot, rest), nil
}

// backupCovers tells whether a backup of top, or for "" of the whole cluster, has a clean path.
func backupCovers(top, path string) bool { return top == "" || strings.HasPrefix(path+"/", top+"/") }

// A backupSource is what one run of `backup create` stores: a cut, or one tree of it.
type backupSource struct {
	env     *Env
	cc      *grpc.ClientConn
	options *createOptions
	show    func(doing string, p *backup.Progress) *backup.Progress // returns p
	cut     *cut.Cut
	tree    *extract.Subtree // nil without --path
}

// mayStart decides about a new destination. That is bound to its path, so the directory must be found first.
func (s *backupSource) mayStart(ctx context.Context, place *destinationPlace) error {
	if err := s.options.mayStart(s.env, place); err != nil || s.options.path == "" {
		return err
	}
	return s.open(ctx)
}

// open takes the cut, unless that has been done.
func (s *backupSource) open(ctx context.Context) (err error) {
	if s.cut != nil {
		return nil
	}
	if s.cut, err = cut.Take(ctx, s.cc); err != nil || s.options.path == "" {
		return err
	}
	s.tree, err = extract.OpenSubtree(ctx, backup.Describe(s.cut), readableBlocks{s.cut}, extract.SubtreeConfig{
		Path:    strings.TrimPrefix(s.options.path, backupDataRoot),
		TempDir: cmp.Or(s.env.Getenv("TMPDIR"), "/var/tmp"), Rate: s.options.rate,
		Phase: func(doing string) *backup.Progress { return s.show(doing, new(backup.Progress)) },
	})
	return err
}

func (s *backupSource) storeIn(ctx context.Context, w *backup.Writer, p *backup.Progress) (*backup.Manifest, error) {
	if err := s.open(ctx); err != nil {
		return nil, err
	}
	s.show("backing up", p)
	if s.tree != nil {
		return w.Create(ctx, s.tree.Cut, s.tree)
	}
	return w.Create(ctx, backup.Describe(s.cut), readableBlocks{s.cut})
}

func (s *backupSource) clusterID(stored file.BlockID) file.BlockID {
	if s.tree != nil {
		return s.tree.ClusterID(stored)
	}
	return stored
}

// record tells the nodes of a backup, unless it is of one tree: they would count it as the cluster's last.
func (s *backupSource) record(ctx context.Context, r cut.Record) error {
	if s.options.path != "" {
		return nil
	}
	return cut.SetLast(ctx, s.cc, r)
}

// close may be called again.
func (s *backupSource) close() {
	if s.cut != nil {
		s.cut.Close()
	}
	if s.tree != nil {
		if err := s.tree.Close(); err != nil {
			s.env.warnOfBackup(fmt.Sprintf("temporary files are left: %v", err))
		}
		s.tree = nil
	}
}
