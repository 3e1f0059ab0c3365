package ctl

import (
	"context"
	"fmt"
	"net/url"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"missingos/srv/dc/pathname"
)

func volumeCommands() []*Command {
	return []*Command{
		{
			Noun: "volume", Verb: "ls", Short: "list disks, exclusive and local volumes, and their holders",
			Long: "A volume is held or free. For a free one, the job, task and node are those of its last holder. " +
				"A local one can also be removing, until its node has deleted it, or lost, if its node was removed. " +
				"A disk also has its size, the space that its image uses, and whether full members trust it. " +
				"If the listed disks can together take more than /dc/data has free, standard error says by how much " +
				"they are overcommitted. With --json, each disk has that total in bytes. " +
				"Root sees all volumes, and other users those of their own jobs.\n" +
				"With plain tools: cat /dc/jobs/.dc/volumes /dc/jobs/.dc/disks",
			Example: "dcctl volume ls",
			Run:     listVolumes,
		},
		{
			Noun: "volume", Verb: "rm", Args: "VOLUME...", Short: "remove volumes that no task holds",
			Long: "VOLUME is a name in that column of `dcctl volume ls`. The files of a disk or an exclusive volume " +
				"stay in /dc/data; remove them with rm. The files of a local volume are deleted, and its task may " +
				"then start on any node. A task that waits for a missing source gets an empty one.\n" +
				"With plain tools: echo rm VOLUME > /dc/jobs/.dc/volumes.ctl",
			Example: "dcctl volume rm /dc/data/vol/db-0\ndcctl volume rm web/0/cache",
			Run:     removeVolumes,
		},
	}
}

func listVolumes(ctx context.Context, env *Env, _ any, args []string) error {
	if len(args) > 0 {
		return usagef("volume ls takes no arguments")
	}
	t, err := env.readTable("jobs/.dc/volumes")
	if err != nil {
		return err
	}
	slices.SortStableFunc(t.rows, func(a, b []string) int {
		return strings.Compare(t.cell(a, "volume"), t.cell(b, "volume"))
	})
	if env.JSON || writesToTerminal(env.Stdout) { // scripts count the columns
		env.addVolumeOwners(ctx, t)
	}
	room, err := env.addDiskSizes(t)
	if err != nil {
		return err
	}
	if err = t.print(env.Stdout, env.JSON); err == nil && !env.JSON && room.overcommitted() > 0 {
		fmt.Fprintf(env.Stderr, "dcctl: these disks are overcommitted by %s: they can take %s more, and %s are free\n",
			sizeText(float64(room.overcommitted())), sizeText(float64(room.unwritten)), sizeText(float64(room.free)))
	}
	return err
}

// diskRoom compares what some disks can still take with what /dc/data has, in bytes.
type diskRoom struct {
	unwritten, free int64
	known           bool
}

func (r diskRoom) overcommitted() int64 { return max(r.unwritten-r.free, 0) }

// measureDiskRoom returns the zero value if the caller cannot see /dc/data.
func (e *Env) measureDiskRoom(disks *table) (r diskRoom) {
	var st syscall.Statfs_t
	if dir, err := e.inTree("data"); err != nil || syscall.Statfs(dir, &st) != nil {
		return r
	}
	r.free, r.known = int64(st.Bavail)*st.Bsize, true
	for _, row := range disks.rows {
		size, _ := strconv.ParseInt(disks.cell(row, "size"), 10, 64) // 0 if the image is missing
		used, _ := strconv.ParseInt(disks.cell(row, "used"), 10, 64)
		r.unwritten += max(size-used, 0)
	}
	return r
}

// addDiskSizes puts the disks first, and appends cells to their rows only, so that the other rows keep their form.
func (e *Env) addDiskSizes(t *table) (room diskRoom, _ error) {
	var disks, others [][]string
	for _, row := range t.rows {
		if t.cell(row, "type") == "disk" {
			disks = append(disks, row)
		} else {
			others = append(others, row)
		}
	}
	if len(disks) == 0 {
		return room, nil
	}
	details, err := e.readTable("jobs/.dc/disks")
	if err != nil {
		return room, err
	}
	room = e.measureDiskRoom(details)
	byPath := map[string][][]string{} // several, if directories were renamed
	for _, row := range details.rows {
		name := details.cell(row, "volume")
		byPath[name] = append(byPath[name], []string{
			e.diskSizeCell(details.cell(row, "size")), e.diskSizeCell(details.cell(row, "used")),
			details.cell(row, "trusted"),
		})
	}
	for i, row := range disks {
		name, cells := t.cell(row, "volume"), []string{"-", "-", "-"}
		if found := byPath[name]; len(found) > 0 {
			cells, byPath[name] = found[0], found[1:]
		}
		disks[i] = append(row, cells...)
	}
	t.columns = append(t.columns, "size", "used", "trusted")
	if e.JSON && room.known {
		t.columns = append(t.columns, "overcommitted")
		for i := range disks {
			disks[i] = append(disks[i], fmt.Sprint(room.overcommitted()))
		}
	}
	t.rows = append(disks, others...)
	return room, nil
}

func (e *Env) diskSizeCell(bytes string) string {
	n, err := strconv.ParseInt(bytes, 10, 64)
	if err != nil || e.JSON {
		return bytes
	}
	return strings.ReplaceAll(sizeText(float64(n)), " ", "")
}

func removeVolumes(_ context.Context, env *Env, _ any, args []string) error {
	if len(args) == 0 {
		return usagef("name a volume; see `dcctl volume ls`")
	}
	mount, err := env.mount()
	if err != nil {
		return err
	}
	ctl := mount + "/jobs/.dc/volumes.ctl"
	removed := &table{columns: []string{"removed"}}
	for _, name := range args {
		if listed, err := url.PathUnescape(name); err == nil {
			name = listed
		}
		if rest, ok := pathname.Below(mount+"/data", name); ok && path.IsAbs(name) {
			name = "/dc/data/" + rest // as the other verbs take it
		}
		if err = os.WriteFile(ctl, []byte("rm "+url.PathEscape(path.Clean(name))+"\n"), 0); err != nil {
			break
		}
		removed.rows = append(removed.rows, []string{name})
	}
	if env.JSON {
		_ = removed.print(env.Stdout, true) // the error that matters is the removal's
	}
	return err
}
