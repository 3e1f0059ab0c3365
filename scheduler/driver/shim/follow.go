package shim

import (
	"cmp"
	"slices"
	"syscall"

	"missingos/scheduler/driver/internal/follow"
)

// unfollowed lists the directories in which a sandbox has mounts of its own, so that it gets no later one of the host.
func unfollowed() (dirs []string) {
	for _, name := range own {
		dirs = append(dirs, "/"+name)
	}
	return append(dirs, etcPath, varTemp)
}

// CanFollow tells whether a sandbox can get the host's later mounts at or below a clean path.
func CanFollow(dir string) bool {
	return !slices.ContainsFunc(unfollowed(), func(own string) bool { return within(dir, own) })
}

// follow comes right after the host's tree is brought in.
func (b *builder) follow(s *shim) {
	if len(s.FollowMounts) == 0 {
		return
	}
	cfg := follow.Config{
		Namespace: firstLinkFD + len(s.disks), Root: root, Dirs: s.FollowMounts, Own: unfollowed(),
		Needed: []string{s.Hide, s.Slurm.TreeAlias},
	}
	for _, v := range s.Volumes {
		real, _ := resolveTarget(root, v) // this fails in an automount point where nothing is mounted yet
		cfg.Needed = append(cfg.Needed, cmp.Or(real, v.Target))
	}
	b.do("follow", "the host's mounts", func() (err error) { s.forker.follower, err = follow.New(cfg); return err })
}

// startFollowing comes last. points are those of the volumes and of the devices' mounts.
func (b *builder) startFollowing(s *shim, points []string) {
	if s.forker.follower == nil {
		return
	}
	points = slices.DeleteFunc(append(points, s.Hide), func(p string) bool { return p == "" })
	b.do("follow", "the host's mounts", func() error { return s.forker.follower.Start(points) })
}

// find looks for a command as the task would. The shim's own lookups cause no automount, so a child in another session
// makes each first, on its way to a working directory. It then has no program to run.
func (f *forker) find(name string) (program string, err error) {
	if f.ownRoot {
		err = f.onThread(func() (err error) { program, err = f.findInRoot(name); return err })
		return program, err
	}
	if !f.follower.HasAutomounts() {
		return find(name, f.brief.Env)
	}
	return findAfter(name, f.brief.Env, func(path string) {
		_, _, _ = f.track(func() (int, error) {
			return syscall.ForkExec("", nil, &syscall.ProcAttr{Dir: path, Sys: &syscall.SysProcAttr{Setsid: true}})
		})
	})
}
