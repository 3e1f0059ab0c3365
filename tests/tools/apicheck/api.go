package main

import (
	"fmt"
	"go/token"
	"go/types"
	"reflect"
	"slices"
	"strings"

	"golang.org/x/exp/apidiff"
	"golang.org/x/tools/go/packages"
)

// A module holds the packages of a module that other programs can import.
type module struct {
	apidiff.Module
	fset *token.FileSet
}

func load(dir string) (*module, error) {
	m := &module{fset: token.NewFileSet()}
	mode := packages.NeedName | packages.NeedTypes | packages.NeedModule
	pkgs, err := packages.Load(&packages.Config{Dir: dir, Fset: m.fset, Mode: mode}, "./...")
	if err != nil {
		return nil, err
	}
	for _, p := range pkgs {
		if len(p.Errors) > 0 {
			return nil, fmt.Errorf("%s does not compile: %w", p.PkgPath, p.Errors[0])
		}
		if p.Name == "main" || isInternal(p.Types) || !slices.ContainsFunc(p.Types.Scope().Names(), token.IsExported) {
			continue
		}
		m.Path = p.Module.Path
		m.Packages = append(m.Packages, p.Types)
	}
	if len(m.Packages) == 0 {
		return nil, fmt.Errorf("no package in %s exports anything", dir)
	}
	return m, nil
}

func isInternal(p *types.Package) bool {
	return p != nil && slices.Contains(strings.Split(p.Path(), "/"), "internal")
}

// adoptMovedTypes makes the types of internal packages for which p has an alias look as if p declared them. apidiff
// takes a type of another package for a different type; this way it compares the fields and methods. go/types has no
// call that changes the package or the name of a declaration, so the fields are set directly.
func adoptMovedTypes(p *types.Package) {
	for _, name := range p.Scope().Names() {
		alias, ok := p.Scope().Lookup(name).(*types.TypeName)
		if !ok || !alias.Exported() {
			continue
		}
		if moved, ok := types.Unalias(alias.Type()).(*types.Named); ok && isInternal(moved.Obj().Pkg()) {
			for key, value := range map[string]reflect.Value{"pkg": reflect.ValueOf(p), "name": reflect.ValueOf(name)} {
				field := reflect.ValueOf(moved.Obj()).Elem().FieldByName(key)
				reflect.NewAt(field.Type(), field.Addr().UnsafePointer()).Elem().Set(value)
			}
		}
	}
}

// changesSince adopts the moved types on both sides. Afterwards m cannot be written as a baseline, in which such an
// alias would refer to itself.
func (m *module) changesSince(old *apidiff.Module) apidiff.Report {
	for _, p := range slices.Concat(old.Packages, m.Packages) {
		adoptMovedTypes(p)
	}
	return apidiff.ModuleChanges(old, &m.Module)
}

// breaksSince lists the incompatible changes, except for those that a new RPC causes.
func (m *module) breaksSince(old *apidiff.Module) []string {
	allowed := m.newRPCReports()
	var breaks []string
	for _, c := range m.changesSince(old).Changes {
		if !c.Compatible && !allowed[c.Message] {
			breaks = append(breaks, c.Message)
		}
	}
	return breaks
}

// additionsSince lists the exported names that are new. Each becomes a promise with the next release.
func (m *module) additionsSince(old *apidiff.Module) []string {
	var names []string
	for _, c := range m.changesSince(old).Changes {
		if name, added := strings.CutSuffix(c.Message, ": added"); added {
			names = append(names, strings.TrimPrefix(name, "./"))
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// newRPCReports returns what apidiff would say if a method of a generated gRPC client interface were new. No other
// exception is needed: apidiff accepts a new field in a protobuf message, and a new method in a generated server
// interface, because that has an unexported method.
func (m *module) newRPCReports() map[string]bool {
	reports := map[string]bool{}
	for _, p := range m.Packages {
		for _, name := range p.Scope().Names() {
			obj := p.Scope().Lookup(name)
			client, ok := obj.Type().Underlying().(*types.Interface)
			generated := strings.HasSuffix(m.fset.Position(obj.Pos()).Filename, "_grpc.pb.go")
			if !ok || !generated || !strings.HasSuffix(name, "Client") {
				continue
			}
			dir := strings.TrimPrefix(p.Path(), m.Path)
			for method := range client.Methods() {
				reports[fmt.Sprintf(".%s.%s.%s: added", dir, name, method.Name())] = true
			}
		}
	}
	return reports
}
