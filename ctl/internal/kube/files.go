package kube

import (
	"io/fs"
	"path"
	"path/filepath"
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
	if !hasPlain {
		return
	}
	for name := range secrets { // a mount point cannot be made in a read-only volume
		w.c.files[path.Join(dir, name)] = file{"", 0o644}
	}
	w.mountVolume(k, m, m.path, volume{Source: path.Join(w.c.data, dir, m.sub), ReadOnly: true})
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
			if _, isFile := files[dir]; isFile {
				v.leave("%.80q is both a file and a directory", dir)
				return nil
			}
		}
	}
	return files
}
