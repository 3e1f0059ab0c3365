package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"missingos/ctl"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

var erasureMiB = flag.Int("erasure-mib", 512,
	"each of the two files of the section erasure, in MiB; below 128, the reader's memory may answer")

const (
	erasureNodes  = 7
	erasureCode   = "4+2"
	erasureRounds = 5 // of each read; the median counts
	erasureWriter = 1
	erasureReader = 2
	erasurePoll   = 500 * time.Millisecond
	erasureWait   = 5 * time.Minute
)

// An erasureRun has the directories coded and copied, each with a file f of the same random bytes.
type erasureRun struct {
	*bench
	sizeBytes int64
	checksum  uint32
}

// erasureCoding measures the space, the coding and the reads of a coded file, on a cluster of its own.
func erasureCoding(ctx context.Context, b *bench) (err error) {
	dir := filepath.Join(b.tmp, "erasure")
	r := &erasureRun{bench: &bench{}, sizeBytes: int64(*erasureMiB) * dc.MiB}
	r.cluster, err = ctl.LocalCluster(&ctl.Env{Dir: dir, Mount: filepath.Join(dir, "dc")}, erasureNodes,
		"--cache", "0", "--repair-rate", "100G", "--dead-after", "1h")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, r.cluster.Down(context.WithoutCancel(ctx)), os.RemoveAll(dir)) }()
	for _, step := range []func(context.Context) error{
		r.cluster.Up,
		r.growGroups,
		func(context.Context) error { return r.write("coded") },
		r.code,
		func(context.Context) error { return r.write("copied") },
		func(ctx context.Context) error { return r.compareReads(ctx, "all up") },
		r.killTwo,
		func(ctx context.Context) error { return r.compareReads(ctx, "two killed") },
	} {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (r *erasureRun) path(node int, dir, name string) string {
	return filepath.Join(r.cluster.Mount(node), "data", dir, name)
}

func (r *erasureRun) await(ctx context.Context, what string, done func() (bool, error)) error {
	ctx, cancel := context.WithTimeout(ctx, erasureWait)
	defer cancel()
	for {
		ok, err := done()
		if ok && err == nil {
			return nil
		}
		if ended := sleep(ctx, erasurePoll); ended != nil {
			return fmt.Errorf("wait for %s: %w", what, cmp.Or(err, ended))
		}
	}
}

func (r *erasureRun) growGroups(ctx context.Context) error {
	cmd := exec.CommandContext(ctx, "dcctl", "--dir", r.cluster.NodeDir(1), "group", "replicas", "5")
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("dcctl group replicas: %w: %s", err, out)
	}
	unfinished := func(g *dcpb.AdminGroup) bool { return len(g.Replicas) != 5 || g.Change != "" }
	return r.await(ctx, "five replicas", func() (bool, error) {
		st, err := r.status(ctx, 1)
		return !slices.ContainsFunc(st.GetGroups(), unfinished), err
	})
}

func (r *erasureRun) write(dir string) error {
	if err := os.Mkdir(r.path(erasureWriter, dir, ""), 0o755); err != nil {
		return err
	}
	f, err := os.Create(r.path(erasureWriter, dir, "f"))
	if err != nil {
		return err
	}
	sum, random := crc32.NewIEEE(), io.LimitReader(rand.NewChaCha8([32]byte{}), r.sizeBytes)
	_, err = io.CopyBuffer(io.MultiWriter(f, sum), random, make([]byte, dc.MiB))
	r.checksum = sum.Sum32()
	return errors.Join(err, f.Sync(), f.Close())
}

// code measures from the setting until the copies are deleted. The stores have no other file yet.
func (r *erasureRun) code(ctx context.Context) error {
	// A slow write can leave a surplus copy, which stays for two minutes.
	if err := r.await(ctx, "the copies", func() (bool, error) { return r.settled(ctx, false) }); err != nil {
		return err
	}
	copied, spaceErr := r.spaceRatio()
	before, usageErr := r.usage()
	began := time.Now()
	err := write(r.path(erasureWriter, "coded", ".dc/ctl"), []byte("code "+erasureCode+" after 0s\n"))
	if err := errors.Join(spaceErr, usageErr, err); err != nil {
		return err
	}
	if err := r.await(ctx, "the coding", func() (bool, error) { return r.settled(ctx, true) }); err != nil {
		return err
	}
	took := time.Since(began)
	after, usageErr := r.usage()
	err = sleep(ctx, took)
	later, idleErr := r.usage()
	coded, spaceErr := r.spaceRatio()
	if err := errors.Join(usageErr, err, idleErr, spaceErr); err != nil {
		return err
	}
	cpu := after.cpu - before.cpu
	r.table.figure("erasure", "bytes on disk for each byte, "+erasureCode, fmt.Sprintf("%.3f", coded),
		fmt.Sprintf("%.3f with copies", copied))
	r.table.figure("erasure", "coded for each processor second", r.rate(cpu),
		fmt.Sprintf("%s of CPU in %s; the idle daemons take %s in that time", short(cpu), short(took),
			short(later.cpu-after.cpu)))
	return nil
}

func (r *erasureRun) rate(d time.Duration) string {
	return fmt.Sprintf("%.0f MiB", float64(r.sizeBytes)/dc.MiB/d.Seconds())
}

func (r *erasureRun) dataStatus(ctx context.Context) (*dcpb.DataCareReply, error) {
	cc, err := grpc.NewClient("unix://"+r.cluster.Socket(1), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return nil, err
	}
	defer cc.Close()
	ctx, cancel := context.WithTimeout(ctx, dc.OpTimeout)
	defer cancel()
	return dcpb.NewAdminClient(cc).DataStatus(ctx, &dcpb.AdminDataStatusRequest{})
}

func (r *erasureRun) awaitIdle(ctx context.Context) error {
	return r.await(ctx, "the replication manager", func() (bool, error) {
		st, err := r.dataStatus(ctx)
		return st.GetDoing() == "" && st.GetQueued() == 0, err
	})
}

// settled tells whether the stores have just what the rows name and, optionally, all long blocks are coded.
func (r *erasureRun) settled(ctx context.Context, coded bool) (bool, error) {
	where, err := os.ReadFile(r.path(erasureWriter, "coded", ".dc/pieces/f"))
	if err != nil {
		return false, err
	}
	var unnamed int64
	for line := range strings.Lines(string(where)) {
		columns := strings.Fields(line) // offset, length, block, nodes, and perhaps a code
		if length, _ := strconv.Atoi(columns[1]); coded && length >= file.MinCodedBytes && len(columns) < 5 {
			return false, nil
		}
		unnamed -= int64(strings.Count(columns[3], "n"))
	}
	st, err := r.dataStatus(ctx)
	for _, store := range st.GetStores() {
		unnamed += store.Blocks
	}
	return unnamed == 0, err
}

// spaceRatio divides what the files of all block stores take on the disk by the size of one file.
func (r *erasureRun) spaceRatio() (float64, error) {
	var bytes int64
	err := r.eachStoreFile(func(f *os.File) error {
		var st syscall.Stat_t
		err := syscall.Fstat(int(f.Fd()), &st)
		bytes += st.Blocks * 512
		return err
	})
	return float64(bytes) / float64(r.sizeBytes), err
}

func (r *erasureRun) eachStoreFile(visit func(*os.File) error) error {
	open := func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		f, err := os.Open(path)
		if errors.Is(err, fs.ErrNotExist) { // the store has removed it
			return nil
		} else if err != nil {
			return err
		}
		return errors.Join(visit(f), f.Close())
	}
	var errs []error
	for n := 1; n <= erasureNodes; n++ {
		errs = append(errs, filepath.WalkDir(filepath.Join(r.cluster.NodeDir(n), "blocks"), open))
	}
	return errors.Join(errs...)
}

func (r *erasureRun) killTwo(ctx context.Context) error {
	return errors.Join(r.cluster.Kill(ctx, erasureNodes-1), r.cluster.Kill(ctx, erasureNodes))
}

// compareReads reads the files in turn, so that each displaces the other from the reader's memory. All nodes share one
// disk, which may hide a difference, so it also measures with the stores' files in the page cache.
func (r *erasureRun) compareReads(ctx context.Context, state string) error {
	if err := r.awaitIdle(ctx); err != nil {
		return err
	}
	for _, stores := range []string{"cold", "warm"} {
		runs, sent := map[string][]time.Duration{}, map[string]int64{}
		for round := range 1 + erasureRounds { // the first one verifies, and is not timed
			for _, dir := range []string{"copied", "coded"} {
				before := loopbackBytes()
				took, err := r.read(dir, stores == "cold", round == 0)
				if err := cmp.Or(err, ctx.Err()); err != nil {
					return err
				}
				runs[dir], sent[dir] = append(runs[dir], took), loopbackBytes()-before
			}
		}
		copied := slices.Sorted(slices.Values(runs["copied"][1:]))
		for _, dir := range []string{"copied", "coded"} {
			all := slices.Sorted(slices.Values(runs[dir][1:]))
			median := all[erasureRounds/2]
			r.table.figure("erasure", fmt.Sprintf("read %s, %s, %s stores", dir, state, stores), r.rate(median),
				fmt.Sprintf("%.2f of the speed of copies; %s to %s; %.2f bytes sent for each",
					copied[erasureRounds/2].Seconds()/median.Seconds(), r.rate(all[erasureRounds-1]), r.rate(all[0]),
					float64(sent[dir])/float64(r.sizeBytes)))
		}
	}
	return nil
}

func (r *erasureRun) read(dir string, coldStores, verify bool) (time.Duration, error) {
	f, err := os.Open(r.path(erasureReader, dir, "f"))
	if err != nil {
		return 0, err
	}
	defer f.Close()
	if err = dropPages(f); err == nil && coldStores {
		err = r.eachStoreFile(func(f *os.File) error { return errors.Join(f.Sync(), dropPages(f)) })
	}
	sum, buffer, began := crc32.NewIEEE(), make([]byte, dc.MiB), time.Now()
	for left := r.sizeBytes; err == nil && left > 0; left -= dc.MiB {
		if _, err = io.ReadFull(f, buffer); verify {
			_, _ = sum.Write(buffer) // it never fails
		}
	}
	if err == nil && verify && sum.Sum32() != r.checksum {
		err = fmt.Errorf("%s has other bytes than were written", f.Name())
	}
	return time.Since(began), err
}

func dropPages(f *os.File) error { return unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED) }

// loopbackBytes counts all traffic within this machine. It shows how much of a file the reader has had to fetch.
func loopbackBytes() (bytes int64) {
	text, _ := os.ReadFile("/sys/class/net/lo/statistics/rx_bytes")
	_, _ = fmt.Sscan(string(text), &bytes)
	return bytes
}
