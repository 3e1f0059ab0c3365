package kube

import (
	"cmp"
	"fmt"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"missingos/scheduler/jobspec"
)

// asideDir has the volumes that only other programs than the command use. A program can have only what its task has.
const asideDir = "/.volumes"

// A mount is an item of volumeMounts.
type mount struct {
	*field
	volume, path string
	sub          string // clean; "." for the whole volume
	readOnly     bool
}

// A scratchPart is a directory of an emptyDir. Each that some container mounts is a scratch directory of its own.
type scratchPart struct{ volume, sub string }

func (k *container) mounts() (all []mount) {
	for _, f := range k.get("volumeMounts").list() {
		f.get("mountPropagation").allow("mounts do not propagate", "None")
		m := mount{
			f, f.get("name").text(), path.Join("/", f.get("mountPath").text()), path.Clean(f.get("subPath").text()),
			f.get("readOnly").flag(false),
		}
		if isPlainPath(m.sub) {
			all = append(all, m)
		} else {
			f.leave("its subPath leads out of the volume, or has a $ or a control character")
		}
	}
	return all
}

// isPlainPath tells whether a path from a manifest stays below a directory, and means itself in a volume's source.
func isPlainPath(name string) bool {
	return filepath.IsLocal(name) && printable(name) == name && !strings.Contains(name, "$")
}

// volume finds a volume of the pod, or returns nil.
func (w *workload) volume(name string) *field {
	for _, f := range w.pod.get("volumes").list() {
		if f.get("name").text() == name {
			return f
		}
	}
	return nil
}

// isSource tells whether a field of a volume gives its kind. Without one, the volume is an emptyDir.
func isSource(f *field) bool { return f.name != "name" && f.exists() }

func (w *workload) setMounts(k *container) {
	for _, m := range k.mounts() {
		v := w.volume(m.volume)
		switch c := w.claimOf(m.volume); {
		case c != nil:
			w.mountClaim(k, m, c)
		case v == nil:
			m.leave("the pod has no such volume")
		case v.get("emptyDir").exists() || !slices.ContainsFunc(v.items, isSource):
			w.mountEmptyDir(k, m, v.get("emptyDir"))
		case slices.ContainsFunc(projections, func(kind string) bool { return v.get(kind).exists() }):
			w.mountFiles(k, m, v)
		case v.get("hostPath").exists():
			v.get("hostPath").leave("a task sees no files of its node; use a volume in /dc/data, or a local one")
		default:
			v.leave("this kind of volume has no counterpart here; copy its files to /dc/data, and add a volume")
		}
	}
}

// mountsOf lists how all containers mount a volume.
func (w *workload) mountsOf(volume string) (all []mount) {
	for _, k := range w.containers {
		all = append(all, slices.DeleteFunc(k.mounts(), func(m mount) bool { return m.volume != volume })...)
	}
	return all
}

// partsIn lists sub and those of subs that lie in it, each by its path from there.
func partsIn(sub string, subs []string) map[string]string {
	parts := map[string]string{".": sub}
	for _, other := range subs {
		if rel, err := filepath.Rel(sub, other); err == nil && filepath.IsLocal(rel) {
			parts[rel] = other
		}
	}
	return parts
}

func (w *workload) mountEmptyDir(k *container, m mount, f *field) {
	mounts := w.mountsOf(m.volume)
	inMemory, size := f.get("medium").text() == "Memory", f.get("sizeLimit")
	switch {
	case m.path == "/dev/shm": // all programs share that
		if w.spec.Shm = w.memoryBound(); size.quantity(1) > 0 {
			w.spec.Shm = mebibytes(size.quantity(1))
		}
		if slices.ContainsFunc(mounts, func(other mount) bool { return other.path != m.path }) {
			m.leave("/dev/shm cannot also be mounted elsewhere")
		}
		return
	case inMemory && len(mounts) == 1 && !m.readOnly:
		options := "exec,mode=777"
		if size.quantity(1) > 0 {
			options += fmt.Sprintf(",size=%d", size.quantity(1))
		}
		if fits(m.field, func(s *spec) { s.Tmpfs = []string{m.path} }) {
			k.Tmpfs = append(k.Tmpfs, m.path)
			put(&k.TmpfsOptions, m.path, options)
		}
		return
	}
	f.get("medium").allow("a directory that programs share is on the node's drive")
	size.allow("scratch directories have no limit of their own; disk limits all files of a contained task")
	var subs []string
	for _, other := range mounts {
		subs = append(subs, other.sub)
	}
	if m.sub != "." && path.Ext(m.sub) != "" && slices.Contains(subs, ".") {
		m.get("subPath").leave("this looks like a file, and only directories of an emptyDir can be mounted")
		return
	}
	parts := partsIn(m.sub, subs)
	for _, rel := range sortedKeys(parts) {
		w.mountScratch(k, m, path.Join(m.path, rel), scratchPart{m.volume, parts[rel]})
	}
}

func (w *workload) mountScratch(k *container, m mount, at string, part scratchPart) {
	if !fits(m.field, func(s *spec) { s.Scratch = []string{at} }) {
		return
	}
	target, known := w.scratchTargets[part]
	if k.program == nil && known && target != at {
		m.leave("the command has this directory at %s already, and can have it only once", target)
		return
	}
	if !known {
		if target = at; k.program != nil {
			target = w.asideTarget(m.volume)
		}
		put(&w.scratchTargets, part, target)
		w.spec.Scratch = append(w.spec.Scratch, target)
	}
	if k.program != nil {
		k.program.give(at, target, m.readOnly)
	} else if m.readOnly {
		m.get("readOnly").leave("the command can write to every scratch directory")
	}
}

// mountVolume gives a container a part of /dc/data at a path.
func (w *workload) mountVolume(k *container, m mount, at string, v volume) {
	if !fits(m.field, func(s *spec) { s.Volumes = map[string]volume{at: v} }) {
		return
	}
	if k.program == nil {
		put(&w.spec.Volumes, at, v)
		return
	}
	m.object.budget.spend(entryCost * len(w.spec.Volumes))
	for _, target := range sortedKeys(w.spec.Volumes) {
		if has := w.spec.Volumes[target]; has.Source == v.Source && (v.ReadOnly || !has.ReadOnly) {
			k.program.give(at, target, v.ReadOnly)
			return
		}
	}
	target := w.asideTarget(m.volume)
	put(&w.spec.Volumes, target, v)
	k.program.give(at, target, v.ReadOnly)
}

func (w *workload) asideTarget(volume string) string {
	if jobspec.CheckName(volume) != nil {
		volume = "volume"
	}
	for n, target := 2, path.Join(asideDir, volume); ; n++ {
		w.object.budget.spend(entryCost + len(w.spec.Scratch))
		if w.spec.Volumes[target].Source == "" && !slices.Contains(w.spec.Scratch, target) {
			return target
		}
		target = fmt.Sprintf("%s/%s-%d", asideDir, volume, n)
	}
}

func (p *program) give(at, target string, readOnly bool) {
	put(&p.Volumes, at, target+map[bool]string{true: ":ro"}[readOnly])
}

// A claim is a PersistentVolumeClaim, or a template for one.
type claim struct {
	source    string
	disk      string // its size; empty for a directory
	onePod    bool
	subs      []string // that the containers of all workloads mount
	workloads map[*workload]bool
}

// findClaims records how the workload uses its claims, which others may share.
func (w *workload) findClaims() {
	for _, k := range w.containers {
		for _, m := range k.mounts() {
			if c := w.claimOf(m.volume); c != nil {
				c.subs, c.workloads[w] = append(c.subs, m.sub), true
			}
		}
	}
}

// claimOf returns nil if a volume is no claim.
func (w *workload) claimOf(volume string) *claim {
	if w.object.kind == "StatefulSet" {
		for _, f := range w.object.get("spec", "volumeClaimTemplates").list() {
			if f.get("metadata", "name").text() == volume {
				if replaced := w.volume(volume); replaced != nil { // as the controller does
					replaced.take()
				}
				index := map[bool]string{true: "0", false: "$DC_INDEX"}[w.replicas == 1]
				return w.claim(f, volume+"-"+w.object.Name()+"-", index, f.get("spec"))
			}
		}
	}
	v := w.volume(volume)
	if v == nil || !v.get("persistentVolumeClaim").exists() {
		return nil
	}
	name := v.get("persistentVolumeClaim", "claimName")
	if o := w.c.byID[id{"PersistentVolumeClaim", w.object.namespace, name.text()}]; o != nil {
		o.bearsOn(w)
		return w.claim(name, name.text(), "", o.get("spec"))
	}
	name.leave("the claim is not in the manifests, so the spec has a disk of %s; add the claim", guessedDisk)
	return w.claim(name, name.text(), "", nil)
}

const guessedDisk = "10G"

// claim reads the spec of a claim, which is nil if it is not known.
func (w *workload) claim(ref *field, name, index string, spec *field) *claim {
	key := id{namespace: w.object.namespace, name: name + index}
	if c := w.c.claims[key]; c != nil {
		return c
	}
	if !isPlainName(name) || !isPlainName(key.namespace) {
		ref.leave("the claim or its namespace has no valid name")
		return nil
	}
	c := &claim{source: path.Join(w.c.data, "volumes", key.namespace, key.name), disk: guessedDisk}
	w.c.claims[key], c.workloads = c, map[*workload]bool{}
	if spec == nil {
		return c
	}
	modes := spec.get("accessModes").texts()
	size := spec.get("resources", "requests", "storage")
	c.disk = mebibytes(max(size.quantity(1), jobspec.MinDiskMiB<<20))
	if slices.Contains(modes, "ReadWriteMany") || slices.Contains(modes, "ReadOnlyMany") {
		c.disk = ""
		size.note("the claim becomes a directory, which has no size unless you give it a quota")
	}
	c.onePod = slices.Contains(modes, "ReadWriteOncePod")
	spec.get("volumeMode").allow("a disk always has a filesystem", "Filesystem")
	return c
}

func isPlainName(name string) bool {
	return isPlainPath(name) && name != "." && !strings.ContainsAny(name, "/+")
}

func (w *workload) mountClaim(k *container, m mount, c *claim) {
	v := volume{Source: c.source, Disk: c.disk, ReadOnly: m.readOnly}
	if f := w.volume(m.volume); f != nil && f.get("persistentVolumeClaim", "readOnly").flag(false) {
		v.ReadOnly = true
	}
	v.NoCopy = !v.ReadOnly
	if c.disk == "" {
		v.Source = path.Join(c.source, m.sub)
		w.mountVolume(k, m, m.path, v)
		return
	}
	if w.spec.Type == "system" {
		m.leave("a disk is on one node, and a DaemonSet runs on all")
		return
	}
	if u := &w.spec.Update; u.Surge > 0 {
		u.Surge, u.Parallel = 0, cmp.Or(u.Parallel, 1)
		w.object.get("spec", "strategy").note("a task stops before its successor starts, since it has a disk")
	}
	alone := len(c.workloads) == 1 && (w.replicas == 1 || strings.Contains(c.source, "$"))
	v.Exclusive = (c.onePod || alone) && !v.ReadOnly
	// Only a whole disk can be mounted, so each subPath is a disk of its own.
	m.object.budget.spend(entryCost * len(c.subs))
	parts := partsIn(m.sub, c.subs)
	for _, rel := range sortedKeys(parts) {
		if v.Source = c.source; parts[rel] != "." {
			v.Source += "+" + strings.ReplaceAll(parts[rel], "/", "+")
		}
		w.mountVolume(k, m, path.Join(m.path, rel), v)
	}
}
