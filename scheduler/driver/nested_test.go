package driver

import (
	"os"
	"strings"
	"testing"

	"missingos/scheduler/driver/shim"
)

func TestATaskWritesOnlyItsOwnFilesInProc(t *testing.T) {
	ways(t, "sandbox image", func(r *rig) {
		for _, uid := range []uint32{0, 1234} {
			task := r.script("", `exec 2>/dev/null; printf worker >/proc/self/task/$$/comm; cat /proc/$$/comm
				for f in /proc/sys/vm/swappiness /proc/sysrq-trigger /proc/irq/default_smp_affinity /proc/1/oom_score_adj
				do : >>$f && echo $f; done
				chmod 444 /proc/meminfo && echo changed; echo end`)
			task.Owner.Uid = uid
			r.prints(r.begin(task, patience), "worker\nend\n")
		}
	})
}

func (r *rig) allowNesting() { r.restart(func() { r.cfg.NestedContainers = true }) }

func TestNestedContainersLeaveTheSandboxAsItIs(t *testing.T) {
	const script = `exec unshare -Urmpf --mount-proc bash -c '
		mount -t tmpfs own /mnt && echo $$ >/mnt/pid && cat /mnt/pid; : <>/dev/fuse && echo fuse
		exec 2>/dev/null
		mount -o remount,bind,rw / && echo remounted
		mount -o remount,bind,suid /dev/shm && echo suid
		for covered in /tmp /dev/shm /dev/pts; do umount -l $covered && echo uncovered $covered; done
		mount --bind / /mnt && echo bound without what covers it
		: >>/proc/sys/vm/swappiness && echo sysctl
		mknod /mnt/zero c 1 5 && echo device
		echo end'`
	ways(t, boxed, func(r *rig) {
		r.allowNesting()
		for _, c := range []struct {
			uid        uint32
			contained  bool
			directives string
		}{{1234, false, ""}, {1234, true, ""}, {0, true, ""}, {1234, true, "own-users=true"}} {
			task := r.script(c.directives, script)
			task.Owner.Uid, task.Owner.Gid, task.Contained = c.uid, c.uid, c.contained
			r.prints(r.begin(task, patience), "1\nfuse\nend\n")
		}
	})
}

func TestARefusedUserNamespaceNamesTheSetting(t *testing.T) {
	ways(t, boxed, func(r *rig) {
		refused := func(uid uint32) {
			task := r.script("", "unshare -U true")
			task.Owner.Uid = uid
			p := r.begin(task, patience)
			r.ends(p, 1, shim.Itself, "exit status 1")
			if !strings.Contains(p.Task().ImageNote, "--nested-containers") {
				r.Errorf("uid %d: the note is %q", uid, p.Task().ImageNote)
			}
		}
		refused(1234)
		r.allowNesting()
		refused(uint32(os.Geteuid())) // the host's root
	})
}

func TestATaskThatMayNestHasTheSandboxesFilesInEtc(t *testing.T) {
	for _, file := range []string{"/etc/hosts", shim.ResolverPath} {
		if _, err := os.Stat(file); err != nil {
			t.Skip(err)
		}
	}
	ways(t, boxed, func(r *rig) {
		r.allowNesting()
		ours := func(*Task) []byte { return []byte("# ours\n") }
		r.Extend(Extension{Resolver: ours, Hosts: ours})
		const script = "exec 2>/dev/null; echo >>/etc/hosts; cat /etc/hosts /etc/resolv.conf; unshare -U echo end"
		task := r.scriptOf(1234, "", script)
		r.prints(r.begin(task, patience), "# ours\n# ours\nend\n")
	})
}
