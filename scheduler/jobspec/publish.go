package jobspec

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"missingos/srv/dc"
)

// Loopback is the only address that publish can name.
const Loopback = "127.0.0.1"

// A Publication is a port of the node that leads to a port of a private task.
type Publication struct {
	Port          // the name in Spec.Ports, and the number on the node
	Loopback, UDP bool
}

// String has the form [127.0.0.1:]NUMBER[/udp].
func (p Publication) String() string {
	text := strconv.Itoa(p.Number)
	if p.Loopback {
		text = Loopback + ":" + text
	}
	if p.UDP {
		text += "/udp"
	}
	return text
}

// publish takes several publications of one port as words.
func (s *Spec) publish() value {
	set := func(v string) error {
		name, words, _ := strings.Cut(v, "=")
		for word := range strings.FieldsSeq(cmp.Or(strings.TrimSpace(words), "0")) {
			if err := s.addPublication(name, word); err != nil {
				return err
			}
		}
		return checkPortName(name)
	}
	return value{mapForm, set, func() (all []string) {
		for i, p := range s.Publish {
			if i > 0 && s.Publish[i-1].Name == p.Name {
				all[len(all)-1] += " " + p.String()
			} else {
				all = append(all, p.Name+"="+p.String())
			}
		}
		return all
	}}
}

func (s *Spec) addPublication(name, word string) (err error) {
	p, digits := Publication{Port: Port{Name: name}}, ""
	digits, p.Loopback = strings.CutPrefix(word, Loopback+":")
	digits, p.UDP = strings.CutSuffix(digits, "/udp")
	if strings.ContainsAny(digits, ":/") {
		return fmt.Errorf("%.60q is not [%s:]NUMBER[/udp]", word, Loopback)
	}
	if p.Number, err = parseInt(digits, 0, dc.FirstDynamicPort-1); err != nil {
		return err
	}
	if len(s.Publish) == MaxPorts {
		return fmt.Errorf("more than %d (MaxPorts)", MaxPorts)
	}
	at := len(s.Publish)
	for i, other := range s.Publish {
		if p.Number != 0 && other.Number == p.Number && other.UDP == p.UDP {
			return fmt.Errorf("%d is given twice", p.Number)
		} else if other.Name == name {
			at = i + 1
		}
	}
	s.Publish = slices.Insert(s.Publish, at, p)
	return nil
}

// PublishedPorts has the Port of each item of Publish.
func (s *Spec) PublishedPorts() (ports []Port) {
	for _, p := range s.Publish {
		ports = append(ports, p.Port)
	}
	return ports
}

// Published is Publish with the numbers of a task that has these ports of its node. It is nil if they do not fit.
func (s *Spec) Published(ports []uint32) []Publication {
	first := len(s.ServicePorts())
	if len(ports) < first+len(s.Publish) {
		return nil
	}
	all := slices.Clone(s.Publish)
	for i := range all {
		all[i].Number = int(ports[first+i])
	}
	return all
}
