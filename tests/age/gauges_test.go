package age

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"missingos/srv/backup"
	"missingos/srv/backup/store"
	"missingos/srv/cut"
)

// gauges are readings by name. Each is for one node, as the mean of all.
type gauges map[string]float64

// addOfNode adds what one node has.
func (g gauges) addOfNode(name string, value float64) { g[name] += value / nodes }

// read reads all gauges.
func (c *cluster) read() gauges {
	g := gauges{"mounts": 0}
	for node := 1; node <= nodes; node++ {
		c.readDaemon(g, node)
		c.readCgroups(g, node)
		c.readDirectory(g, node)
	}
	c.readProcesses(g)
	c.readRows(g)
	return g
}

// readProcesses counts the daemons, keepers, shims and gateways, their descriptors, and the mounts that they see.
func (c *cluster) readProcesses(g gauges) {
	processes, _ := filepath.Glob("/proc/[0-9]*")
	namespaces := map[string]bool{}
	for _, process := range processes {
		if program, _ := os.Readlink(process + "/exe"); !strings.HasPrefix(program, c.Bin+"/") {
			continue
		}
		descriptors, _ := os.ReadDir(process + "/fd") // the process may have ended
		g.addOfNode("processes", 1)
		g.addOfNode("descriptors", float64(len(descriptors)))
		if namespace, _ := os.Readlink(process + "/ns/mnt"); !namespaces[namespace] {
			namespaces[namespace] = true
			mounts, _ := os.ReadFile(process + "/mountinfo")
			for mount := range strings.Lines(string(mounts)) {
				if strings.Contains(mount, c.root) { // other tests mount too
					g.addOfNode("mounts", 1)
				}
			}
		}
	}
}

// readCgroups counts those below the node's, which is named after its directory, in all hierarchies.
func (c *cluster) readCgroups(g gauges, node int) {
	sum := sha256.Sum256([]byte(c.nodeDir(node) + "/tasks"))
	name, found := fmt.Sprintf("/dc/%x", sum[:6]), 0.0
	_ = filepath.WalkDir("/sys/fs/cgroup", func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.IsDir() && strings.Contains(path, name) {
			found++
		}
		return nil // cgroups come and go
	})
	if found == 0 {
		c.t.Fatalf("no cgroup ends in %s, although n%d runs a task", name, node)
	}
	g.addOfNode("cgroups", found)
}

// readDirectory counts the files and the allocated bytes of each part of a node's directory.
func (c *cluster) readDirectory(g gauges, node int) {
	dir := c.nodeDir(node) + "/"
	var top syscall.Stat_t
	must(c.t, syscall.Stat(dir, &top))
	must(c.t, filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		part, _, _ := strings.Cut(strings.TrimPrefix(path, dir), "/")
		if part == "dc" {
			return fs.SkipDir
		}
		if part == "" || part == "dcd.log" { // the standard error of `dcctl local`; a service's goes to the journal
			return err
		}
		var stat syscall.Stat_t
		if err == nil {
			err = syscall.Lstat(path, &stat)
		}
		switch {
		case errors.Is(err, fs.ErrNotExist):
			return nil
		case err != nil:
			return err
		case stat.Dev != top.Dev && entry.IsDir():
			return fs.SkipDir
		}
		g.addOfNode("files "+part, 1)
		g.addOfNode("bytes "+part, float64(stat.Blocks*512))
		return nil
	}))
}

// readRows counts the rows in a backup by their kind, as storage/machine/internal/rowkinds declares it.
func (c *cluster) readRows(g gauges) {
	dir := c.outside("rows")
	c.Run(c.t, "backup", "create", dir, "--new")
	destination, err := store.Open(dir, os.Getenv)
	must(c.t, err)
	backups, err := backup.Open(c.ctx, destination, nil)
	must(c.t, err)
	b, err := backups.Backup(c.ctx, "")
	must(c.t, err)
	for _, group := range b.Groups {
		machine, _, _ := strings.Cut(group.Name, "/")
		must(c.t, b.Rows(c.ctx, group.ID, func(row cut.Row) error {
			name := machine + " " + kindOf(row.Key)
			g["rows "+name]++
			g["row-bytes "+name] += float64(len(row.Key) + len(row.Value))
			return nil
		}))
	}
	must(c.t, os.RemoveAll(dir))
}

// kindOf returns the letter of a row's kind. Those of the shard itself begin with "!".
func kindOf(key []byte) string {
	if key[0] == '!' {
		return string(key[:2])
	}
	return fmt.Sprintf("%.1s", strings.TrimLeft(string(key), "\x00"))
}
