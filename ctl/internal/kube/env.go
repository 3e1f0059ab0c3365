package kube

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
)

// taskAddress is the address that every private task has (docs/design/networks.md).
const taskAddress = "198.18.0.2"

// A variable is a value in which some pieces may be keys of Secrets.
type variable struct {
	pieces []piece
	origin *field
}

func plain(f *field, text string) variable { return variable{[]piece{{text: text}}, f} }

// plainText returns false if the value has a secret.
func (v variable) plainText() (string, bool) {
	var text strings.Builder
	for _, p := range v.pieces {
		if p.isSecret() {
			return "", false
		}
		text.WriteString(p.text)
	}
	return text.String(), true
}

type environment map[string]variable

// environment works out a container's variables as the kubelet does, and puts them into the spec.
func (w *workload) environment(k *container) environment {
	w.checkLinks(k)
	env := w.serviceVariables(k)
	for _, f := range k.get("envFrom").list() {
		w.addAll(env, f)
	}
	for _, f := range k.get("env").list() {
		name, from := f.get("name").text(), f.get("valueFrom")
		if from.empty() {
			env[name] = env.expand(f.get("value"))
		} else if v, ok := w.valueFrom(k, from); ok {
			env[name] = v
		}
	}
	for _, name := range sortedKeys(env) {
		v, composite := env[name], w.spec.Name+"."+k.get("name").text()+"."+name
		if text, isPlain := v.plainText(); !jobspec.IsVariableName(name) {
			v.origin.leave("%.80q cannot be the name of a variable", name)
		} else if isPlain {
			put(&k.Env, name, text)
		} else if secret := w.taskSecret(v.origin, v.pieces, composite); secret != "" {
			put(&k.SecretEnv, name, secret)
		}
	}
	return env
}

// serviceVariables has NAME_SERVICE_HOST and the ports of each Service. Few programs read them, so they are in a spec
// only if the pod asks for them, or the container's manifest mentions them.
func (w *workload) serviceVariables(k *container) environment {
	env, links := environment{}, w.pod.get("enableServiceLinks")
	wanted := links.flag(false)
	if wanted {
		links.note("NAME_SERVICE_HOST has a name and no address, and the variables of Docker's links are not set")
	} else if links.exists() || !k.mentions("_SERVICE_") {
		return env
	}
	w.c.each("Service", func(o *object) {
		prefix, ports := upper(o.Name())+"_SERVICE_", o.get("spec", "ports").list()
		if o.namespace != w.object.namespace || len(ports) == 0 || o.get("spec", "clusterIP").value == "None" ||
			!wanted && !k.mentions(prefix) {
			return
		}
		if w.spec.Network != "private" && k.mentions(prefix) {
			w.pod.get("hostNetwork").leave("%sHOST has a name that only a private network resolves", prefix)
		}
		o.budget.spend(entryCost * len(ports))
		env[prefix+"HOST"], env[prefix+"PORT"] = plain(links, o.Name()), plain(links, ports[0].get("port").value)
		for _, port := range ports {
			if name := port.get("name").value; name != "" {
				env[prefix+"PORT_"+upper(name)] = plain(links, port.get("port").value)
			}
		}
	})
	return env
}

// checkLinks reports a container that mentions a variable of Docker's links, which Kubernetes sets for each Service.
func (w *workload) checkLinks(k *container) {
	if !w.pod.get("enableServiceLinks").flag(true) || !k.mentions("_TCP") {
		return
	}
	w.c.each("Service", func(o *object) {
		for _, port := range o.get("spec", "ports").list() {
			name := upper(o.Name()) + "_PORT_" + port.get("port").value + "_TCP"
			if o.namespace == w.object.namespace && k.mentions(name) {
				k.get("name").leave("%.80s is not set; use the name of the Service", name)
			}
		}
	})
}

func upper(name string) string { return strings.ToUpper(strings.ReplaceAll(name, "-", "_")) }

func (f *field) mentions(word string) bool {
	f.object.budget.spend(1 + len(f.value)/64)
	return strings.Contains(f.value, word) ||
		slices.ContainsFunc(f.items, func(f *field) bool { return f.mentions(word) })
}

// literalEnvironment is what the kubelet expands in the command of a probe: the values as they are written.
func literalEnvironment(k *container) environment {
	env := environment{}
	for _, f := range k.get("env").list() {
		env[f.get("name").value] = plain(f, f.get("value").value)
	}
	return env
}

// addAll adds an item of envFrom.
func (w *workload) addAll(env environment, f *field) {
	kind, ref := "ConfigMap", f.get("configMapRef")
	if !ref.exists() {
		kind, ref = "Secret", f.get("secretRef")
	}
	prefix := f.get("prefix").text()
	for key, p := range w.allKeys(kind, ref, ref.get("name").text()) {
		if !p.binary {
			f.object.budget.keep(prefix)
			env[prefix+key] = variable{[]piece{p}, ref}
		}
	}
}

func (w *workload) valueFrom(k *container, from *field) (variable, bool) {
	kind, ref := "ConfigMap", from.get("configMapKeyRef")
	if !ref.exists() {
		kind, ref = "Secret", from.get("secretKeyRef")
	}
	if ref.exists() {
		p, ok := w.oneKey(kind, ref, ref.get("name").text(), ref.get("key").text())
		if p.binary && !ref.get("optional").flag(false) {
			ref.leave("a key in binaryData cannot be a variable")
		}
		return variable{[]piece{p}, ref}, ok && !p.binary
	}
	text, ok := w.downward(k, from)
	from.object.budget.keep(text)
	return plain(from, text), ok
}

// downward answers a fieldRef or a resourceFieldRef in f, if all tasks have the same answer.
func (w *workload) downward(k *container, f *field) (string, bool) {
	if ref := f.get("resourceFieldRef"); ref.exists() {
		return w.resourceField(k, ref)
	}
	ref := f.get("fieldRef")
	if !ref.exists() {
		return "", false
	}
	ref.get("apiVersion").allow("must be v1", "v1")
	path, key, _ := strings.Cut(strings.TrimSuffix(ref.get("fieldPath").text(), "']"), "['")
	switch {
	case path == "metadata.namespace":
		return w.object.namespace, true
	case path == "metadata.name" && w.podName != "":
		return w.podName, true
	case path == "metadata.labels" && key != "":
		return w.labels[key], true
	case path == "metadata.annotations" && key != "":
		return w.metadata.get("annotations", key).text(), true
	case path == "spec.serviceAccountName":
		return cmp.Or(w.pod.get("serviceAccountName").text(), "default"), true
	case (path == "status.podIP" || path == "status.podIPs") && w.replicas == 1 && w.spec.Network == "private":
		ref.note("the task can listen on this address, but others reach it only by the name of a Service")
		return taskAddress, true
	}
	ref.leave("%.80s is not known before a task runs; a task has DC_NODE, DC_INDEX and its host name", path)
	return "", false
}

func (w *workload) resourceField(k *container, ref *field) (string, bool) {
	if name := ref.get("containerName").text(); name != "" {
		named := func(k *container) bool { return k.get("name").text() == name }
		if i := slices.IndexFunc(w.containers, named); i >= 0 {
			k = w.containers[i]
		}
	}
	section, name, _ := strings.Cut(ref.get("resource").text(), ".")
	scale := int64(1)
	if name == "cpu" {
		scale = 1000
	}
	amount := k.get("resources", section, name)
	if !amount.exists() {
		amount = k.get("resources", "limits", name)
	}
	if !amount.exists() && section != "requests" {
		ref.leave("without a limit, this is the size of the task's node")
		return "", false
	}
	divisor := cmp.Or(ref.get("divisor").quantity(scale), scale)
	return strconv.FormatInt((amount.quantity(scale)+divisor-1)/divisor, 10), true
}

// expand replaces $(NAME) and $$ as Kubernetes does. A reference to an unknown variable stays as it is.
func (env environment) expand(f *field) variable {
	v, size := variable{origin: f}, 0
	var text strings.Builder // since the last secret
	flush := func() {
		if text.Len() > 0 {
			v.pieces = append(v.pieces, piece{text: text.String()})
			text.Reset()
		}
	}
	add := func(pieces ...piece) {
		for _, p := range pieces {
			if size += len(p.text) + 1; p.isSecret() {
				f.object.budget.keep(p.text)
				flush()
				v.pieces = append(v.pieces, p)
			} else {
				f.object.budget.spend(byteCost * len(p.text))
				text.WriteString(p.text)
			}
		}
	}
	unclosed := len(f.text()) - strings.LastIndex(f.text(), ")") // no reference begins in so many bytes at the end
	for rest := f.text(); rest != ""; {
		before, after, found := strings.Cut(rest, "$")
		if before != "" {
			add(piece{text: before})
		}
		name, closed := "", false
		if strings.HasPrefix(after, "(") && len(after) > unclosed {
			name, rest, closed = strings.Cut(after[1:], ")")
		}
		switch known, isSet := env[name]; {
		case !found:
			rest = ""
		case closed && isSet:
			add(known.pieces...)
		case closed:
			add(piece{text: "$(" + name + ")"})
		default:
			add(piece{text: "$"})
			rest = strings.TrimPrefix(after, "$")
		}
		if size > dc.MaxSpecBytes {
			f.leave("is longer than a spec can be (MaxSpecBytes)")
			return variable{origin: f}
		}
	}
	flush()
	return v
}

// words expands a command. A word that would contain a secret stays as it is written.
func (env environment) words(f *field) (all []string) {
	for _, item := range f.list() {
		word, isPlain := env.expand(item).plainText()
		if !isPlain {
			item.leave("a secret cannot be put into a command; have a shell expand the variable")
			word = item.text()
		}
		all = append(all, word)
	}
	return all
}
