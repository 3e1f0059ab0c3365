package ctl

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/grpc"

	"missingos/srv/backup"
	"missingos/srv/backup/store"
	"missingos/srv/cut"
	"missingos/srv/dcpb"
)

// A destinationPlace says where a destination is, and where it was at its last backup.
type destinationPlace struct {
	dest    store.Store
	ownDisk bool
	last    *cut.Record // nil if the cluster knows of none
	started bool        // it has been found empty
}

func locateDestination(ctx context.Context, cc *grpc.ClientConn, dest store.Store) (_ *destinationPlace, err error) {
	dir, isDir := dest.(store.Dir)
	if isDir && insideTree(string(dir)) {
		return nil, fmt.Errorf("%s is inside /dc, so the backup would be lost with the cluster; name a directory on "+
			"another disk, or s3://BUCKET/PREFIX", dir)
	}
	p := &destinationPlace{dest: dest, ownDisk: isDir && slices.Contains(ownDevices(ctx, cc), deviceOf(string(dir)))}
	p.last, err = cut.LastIn(ctx, cc, dest.String())
	return p, err
}

// ownDevices lists the root filesystem, and those with the node's directory and its blocks.
func ownDevices(ctx context.Context, cc *grpc.ClientConn) []uint64 {
	ctx, cancel := context.WithTimeout(ctx, adminTimeout)
	defer cancel()
	// An older daemon has no such call, and one that does not answer fails the backup's next step.
	reply, _ := dcpb.NewDisksClient(cc).List(ctx, &dcpb.DisksListRequest{Header: &dcpb.Header{}})
	devices := []uint64{deviceOf("/")}
	for _, d := range reply.GetDisks() {
		if d.Problem == "" && d.State != "opening" { // any other might hang
			devices = append(devices, deviceOf(d.Dir))
		}
	}
	return devices
}

// deviceOf returns the filesystem on which a path is, or would be created.
func deviceOf(path string) uint64 {
	var st unix.Stat_t
	for unix.Stat(path, &st) != nil && path != filepath.Dir(path) {
		path = filepath.Dir(path)
	}
	return st.Dev
}

// movedToOwnDisk is what a mount point without its disk looks like.
func (p *destinationPlace) movedToOwnDisk() bool {
	return p.ownDisk && p.last != nil && !p.last.OwnDisk
}

func (p *destinationPlace) newlyOnOwnDisk() bool { return p.ownDisk && p.started || p.movedToOwnDisk() }

// checkRepository keeps a scheduled run from taking backups that were once made below the mount point for its own.
func (p *destinationPlace) checkRepository(ctx context.Context, id string) error {
	if !p.ownDisk {
		return nil
	}
	if repo, err := backup.Open(ctx, p.dest, nil); err == nil && repo.ID() != id { // the writer reports an error
		return fmt.Errorf("%s has vanished: the path now leads to other backups on this node's own disk; mount its "+
			"disk, or set the schedule again", p.dest)
	}
	return nil
}

// mayStart decides about a destination that is empty or does not exist. A new disk at the old path only gets a warning,
// because people take turns with several.
func (o *createOptions) mayStart(env *Env, p *destinationPlace) error {
	p.started = true
	if o.schedule != nil {
		return fmt.Errorf("%s has vanished or is empty; mount its disk, or set the schedule again with --new", p.dest)
	}
	if p.last == nil || o.startOver {
		return nil
	}
	vanished := fmt.Sprintf("the backups in %s have vanished, although one was made at %s", p.dest,
		p.last.Time.UTC().Format(time.RFC3339))
	if p.movedToOwnDisk() {
		return fmt.Errorf("%s, and the path now leads to this node's own disk; mount their disk, or give --new to "+
			"start again here", vanished)
	}
	env.warnOfBackup(vanished + "; the destination is started again")
	return nil
}

func (e *Env) warnOfOwnDisk(dest store.Store) {
	e.warnOfBackup(fmt.Sprintf("%s is on this node's own disk, so its backups would be lost with the node", dest))
}

func (e *Env) warnOfOwnEndpoint(dest store.Store) {
	e.warnOfBackup(fmt.Sprintf("%s is served by this cluster's own S3 endpoint, so the backup would be lost "+
		"with the cluster, and `dcctl doctor` does not count it; use another server or disk", dest))
}
