package kube

import (
	"io/fs"
	"path"
	"path/filepath"
	"strings"
)

// filesDir has the files of ConfigMaps as JOB/VOLUME/PATH, both in the output directory and in that for data.
const filesDir = "files"

// projections are the kinds of volumes whose files are in the manifests.
var projections = []string{"configMap", "secret", "downwardAPI", "projected"}

// A projectedFile has the field that gives it its mode.
type projectedFile struct {
	piece
	mode *field
}

// placeholder is an empty file that keeps an empty directory. No key of a ConfigMap begins with two dots.
const placeholder = "..empty"

// A projectedMount is where a container has a volume of projections.
type projectedMount struct {
	source        string // in the output directory
	isDir, isFile bool   // neither, if it has only the files of secrets
}

// mountFiles mounts a volume of projections. Its plain files are a volume, and each secret is mounted on its own.
func (w *workload) mountFiles(k *container, m mount, v *field) {
	if !isPlainName(m.volume) {
		m.leave("the volume has no valid name")
		return
	}
	files := w.project(k, v)
	dir := path.Join(filesDir, w.spec.Name, m.volume)
	found, hasPlain := false, false
	secrets := map[string]string{} // by their path in the volume
	for _, name := range sortedKeys(files) {
		rel, err := filepath.Rel(m.sub, name)
		if err != nil || !filepath.IsLocal(rel) {
			continue
		}
		f, at := files[name], path.Join(m.path, rel)
		mode := fs.FileMode(f.mode.number(0o644)) & fs.ModePerm
		if found = true; !f.isSecret() {
			w.c.files[path.Join(dir, name)], hasPlain = file{f.text, mode | 0o600}, true
			continue
		}
		if mode&0o111 != 0 || mode&0o004 == 0 {
			f.mode.leave("the file of a secret can be read by every user of the image, and run by none")
		}
		if !fits(m.field, func(s *spec) { s.Secrets, s.SecretPaths = []string{"x"}, map[string]string{at: "x"} }) {
			continue
		}
		if secrets[name] = w.taskSecret(m.field, secret{f.piece}, ""); secrets[name] != "" {
			put(&k.SecretPaths, at, secrets[name])
		}
	}
	if !found && m.sub != "." {
		m.get("subPath").leave("the volume has no such file")
	}
	_, isFile := files[m.sub]
	if !found && m.sub == "." { // the volume still hides what the image has there
		w.c.files[path.Join(dir, placeholder)], hasPlain = file{"", 0o644}, true
	}
	put(&k.projected, m.path, projectedMount{path.Join(dir, m.sub), hasPlain && !isFile, isFile})
	if hasPlain {
		w.mountVolume(k, m, m.path, volume{Source: path.Join(w.c.data, dir, m.sub), ReadOnly: true})
	}
}

// addMountPoints makes a place for all that a container mounts inside a volume of files, which is read-only.
func (w *workload) addMountPoints(k *container) {
	add := func(f *field, at, name string) {
		for above := path.Dir(at); above != "/"; above = path.Dir(above) {
			k.object.budget.spend(len(above))
			if outer := k.projected[above]; outer.isDir {
				w.addMountPoint(f, path.Join(outer.source, at[len(above):], name))
				return
			}
		}
	}
	for _, at := range sortedKeys(k.SecretPaths) {
		add(k.get("volumeMounts"), at, "")
	}
	for _, m := range k.mounts() {
		if inner, isProjected := k.projected[m.path]; inner.isFile {
			add(m.field, m.path, "")
		} else if inner.isDir || !isProjected {
			add(m.field, m.path, placeholder)
		}
	}
}

func (w *workload) addMountPoint(f *field, name string) {
	f.object.budget.spend(len(w.c.files))
	for other := range w.c.files {
		if other == name {
			return
		}
		if strings.HasPrefix(other, name+"/") || strings.HasPrefix(name, other+"/") {
			f.leave("it would mount a file over a directory of another volume, or a directory over a file")
			return
		}
	}
	if isPlainPath(name) {
		w.c.files[name] = file{"", 0o644}
	} else {
		f.leave("a path inside a volume of files cannot have a $ or a control character")
	}
}

// project lists the files of a volume by their paths.
func (w *workload) project(k *container, v *field) map[string]projectedFile {
	files := map[string]projectedFile{}
	add := func(origin *field, name string, p piece, mode *field) {
		if name = path.Clean(name); !isPlainPath(name) || name == "." {
			origin.leave("the path %.80q leads out of the volume, or has a $ or a control character", name)
			return
		}
		files[name] = projectedFile{p, mode}
	}
	sources, projected := []*field{v}, v.get("projected")
	if projected.exists() {
		sources = projected.get("sources").list()
	}
	for _, source := range sources {
		kind, f := "ConfigMap", source.get("configMap")
		if source.get("secret").exists() {
			kind, f = "Secret", source.get("secret")
		} else if !f.exists() {
			kind, f = "", source.get("downwardAPI")
		}
		name, defaultMode := f.get("name"), f.get("defaultMode")
		if projected.exists() {
			defaultMode = projected.get("defaultMode")
		} else if kind == "Secret" {
			name = f.get("secretName")
		}
		defaultMode.take()
		items := f.get("items").list()
		if len(items) == 0 && kind != "" {
			for key, p := range w.allKeys(kind, f, name.text()) {
				add(f, key, p, defaultMode)
			}
		}
		for _, item := range items {
			var p piece
			var ok bool
			if kind == "" {
				p.text, ok = w.downward(k, item)
				item.object.budget.keep(p.text)
			} else {
				p, ok = w.oneKey(kind, f, name.text(), item.get("key").text())
			}
			mode := item.get("mode")
			if mode.take(); !mode.exists() {
				mode = defaultMode
			}
			if name := item.get("path").text(); ok {
				add(item, name, p, mode)
			}
		}
	}
	for name := range files {
		for dir := path.Dir(name); dir != "."; dir = path.Dir(dir) {
			v.object.budget.spend(len(dir))
			if _, isFile := files[dir]; isFile {
				v.leave("%.80q is both a file and a directory", dir)
				return nil
			}
		}
	}
	return files
}
