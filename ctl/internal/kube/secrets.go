package kube

import (
	"encoding/base64"
	"slices"
	"strings"

	"missingos/srv/dc"
	"missingos/srv/dc/lazyregexp"
	"missingos/srv/dc/policy"
)

// A piece is plain text, or the value of one key of a Secret.
type piece struct {
	text    string
	secret  id
	key     string
	missing bool // the Secret is not in the manifests, so text is empty
	binary  bool // it is in the binaryData of a ConfigMap, so it can only be a file
}

func (p piece) isSecret() bool { return p.secret != id{} }

// A secret is the pieces of a value in /dc/auth/secrets.
type secret []piece

// Secrets returns the values of the specs' secrets that the manifests have, by their names in /dc/auth/secrets.
func (r *Result) Secrets() map[string]string {
	values := map[string]string{}
	for name, s := range r.secrets {
		if !s.missing() {
			values[name] = s.value()
		}
	}
	return values
}

func (s secret) missing() bool {
	return slices.ContainsFunc(s, func(p piece) bool { return p.missing })
}

func (s secret) value() string {
	var value strings.Builder
	for _, p := range s {
		value.WriteString(p.text)
	}
	return value.String()
}

// content returns the keys of a ConfigMap or a Secret, or nil if the manifests lack it.
func (w *workload) content(kind, name string) map[string]piece {
	o := w.c.byID[id{kind, w.object.namespace, name}]
	if o == nil {
		return nil
	}
	if o.bearsOn(w); w.c.contents[o] != nil {
		return w.c.contents[o]
	}
	encoded, literal := "binaryData", "data"
	if kind == "Secret" {
		encoded, literal = "data", "stringData"
		o.get("type").take() // it only says which keys there are
	}
	o.get("immutable").take()
	all := map[string]piece{}
	for _, f := range validKeys(o.get(encoded)) {
		if value, err := base64.StdEncoding.DecodeString(f.text()); err != nil {
			f.leave("is not in base64")
		} else {
			p := w.piece(kind, name, f.name, string(value))
			p.binary = kind == "ConfigMap"
			all[f.name] = p
		}
	}
	for _, f := range validKeys(o.get(literal)) {
		all[f.name] = w.piece(kind, name, f.name, f.text())
	}
	w.c.contents[o] = all
	return all
}

var keyForm = lazyregexp.New(`^[A-Za-z0-9._-]+$`)

// validKeys reports the other keys without their names: a slip such as {password:VALUE} makes a value part of its key.
func validKeys(f *field) (valid []*field) {
	for _, item := range f.entries() {
		if keyForm.MatchString(item.name) {
			valid = append(valid, item)
			continue
		}
		item.take()
		r := f.remark("a key may have only letters, digits, dots, dashes and underscores")
		r.line = item.line
		f.object.leftovers[r] = true
	}
	return valid
}

// oneKey looks up a key for the reference in ref. That of a Secret need not be in the manifests.
func (w *workload) oneKey(kind string, ref *field, name, key string) (piece, bool) {
	all := w.content(kind, name)
	value, has := all[key]
	switch optional := ref.get("optional").flag(false); {
	case has:
		ref.object.budget.keep(value.text)
		return value, true
	case all == nil && optional:
		ref.note("the optional %s %s is not in the manifests, and is left out", kind, name)
	case optional:
	case all != nil:
		ref.leave("the %s %s has no key %s", kind, name, key)
	case kind == "Secret":
		return piece{secret: id{kind, w.object.namespace, name}, key: key, missing: true}, true
	default:
		ref.leave("the %s %s is not in the manifests; add it", kind, name)
	}
	return piece{}, false
}

func (w *workload) allKeys(kind string, ref *field, name string) map[string]piece {
	content := w.content(kind, name)
	if optional := ref.get("optional").flag(false); content == nil && optional {
		ref.note("the optional %s %s is not in the manifests, and is left out", kind, name)
	} else if content == nil {
		ref.leave("the %s %s is not in the manifests, so its keys are not known; add it", kind, name)
	}
	for key, p := range content {
		ref.object.budget.keep(key)
		ref.object.budget.keep(p.text)
	}
	return content
}

// piece makes plain text of an empty key of a Secret, since a secret here cannot be empty.
func (w *workload) piece(kind, name, key, value string) piece {
	if kind != "Secret" || value == "" {
		return piece{text: value}
	}
	return piece{text: value, secret: id{kind, w.object.namespace, name}, key: key}
}

// taskSecret gives the task a secret, and returns its name or "". A value of several pieces gets the name composite.
func (w *workload) taskSecret(f *field, s secret, composite string) string {
	name := composite
	if len(s) == 1 {
		name = secretName(s[0].secret) + "." + s[0].key
	} else if s.missing() {
		f.leave("it contains a key of a Secret that is not in the manifests; add that")
		return ""
	}
	has := slices.Contains(w.spec.Secrets, name)
	if !has && len(w.spec.Secrets) == dc.MaxJobSecrets {
		f.leave("a job has up to %d secrets (MaxJobSecrets), and each key is one", dc.MaxJobSecrets)
		return ""
	}
	if !w.c.addSecret(f, name, s) {
		return ""
	}
	if !has {
		w.spec.Secrets = append(w.spec.Secrets, name)
	}
	return name
}

// wholeSecret makes one secret of some keys, with a line end between them. It returns its name or "".
func (w *workload) wholeSecret(f *field, name string, keys ...string) string {
	var s secret
	for i, key := range keys {
		p, ok := w.oneKey("Secret", f.parent, name, key)
		if !ok {
			return ""
		}
		if !p.isSecret() {
			f.leave("the key %s of the Secret %s is empty", key, name)
			return ""
		}
		if i > 0 {
			s = append(s, piece{text: "\n"})
		}
		s = append(s, p)
	}
	if name = secretName(id{"Secret", w.object.namespace, name}); w.c.addSecret(f, name, s) {
		return name
	}
	return ""
}

func secretName(of id) string {
	if of.namespace == defaultNamespace {
		return of.name
	}
	return of.namespace + "." + of.name
}

func (c *conversion) addSecret(f *field, name string, s secret) bool {
	other, taken := c.secrets[name]
	switch err := policy.CheckSecretName(name); {
	case err != nil:
		f.leave("%v", err)
	case taken && !slices.Equal(other, s):
		f.leave("two different secrets would have the name %s; rename one", name)
	case len(s.value()) > dc.MaxSecretBytes:
		f.leave("a secret has up to %d bytes (MaxSecretBytes)", dc.MaxSecretBytes)
	default:
		c.secrets[name] = s
		return true
	}
	return false
}
