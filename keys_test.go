package kvcluster_test

import (
	"fmt"
	"go/ast"
	"go/types"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/testtier"
)

const msgpackPath = "github.com/vmihailenco/msgpack/v5"

// codecs lists the libraries' parameters that are encoded or decoded, and the struct tags that they read.
// The HTTP API configures its msgpack encoders to read JSON tags.
var codecs = map[codecInput]string{
	{"encoding/json.Marshal", 0}:                 "json",
	{"encoding/json.MarshalIndent", 0}:           "json",
	{"encoding/json.Unmarshal", 1}:               "json",
	{"(*encoding/json.Encoder).Encode", 0}:       "json",
	{"(*encoding/json.Decoder).Decode", 0}:       "json",
	{msgpackPath + ".Marshal", 0}:                "msgpack",
	{msgpackPath + ".Unmarshal", 1}:              "msgpack",
	{"(*" + msgpackPath + ".Encoder).Encode", 0}: "msgpack or json",
	{"(*" + msgpackPath + ".Decoder).Decode", 0}: "msgpack or json",
}

// codecInput is a parameter of a function by its position. The positions of type parameters are -1, -2 and so on.
type codecInput struct {
	function string
	position int
}

// A library takes a field's name as its key if it has no tag. After a rename, stored and received values would then
// decode as zero without an error, which for an assignment epoch turns off fencing.
func TestEncodedFieldsHaveExplicitKeys(t *testing.T) {
	testtier.System.Require(t)
	search := findEncodedFields(typedPackages(t))
	for _, problem := range slices.Sorted(maps.Keys(search.problems)) {
		t.Error(problem)
	}
	for _, name := range []string{"cluster/state.Command", "shard/catalog.Registration", "router/api.Status"} {
		if !slices.ContainsFunc(slices.Collect(maps.Keys(search.seen)), func(e encodedType) bool { return e.name == module+name }) {
			t.Errorf("the search did not reach %s", name)
		}
	}
}

func TestFieldsWithoutKeysAreFound(t *testing.T) {
	const prelude = `package p
		import "encoding/json"
		type bare struct{ A int }
		type tagged struct{ A int "json:\"a\""; b int }
		func send(v any) { json.Marshal(v) }
		func receive[T any]() (v T) { json.Unmarshal(nil, &v); return v }
		func f() { `
	imports := importerFor(t, "encoding/json")
	for statement, want := range map[string]int{
		"json.Marshal(tagged{})":                               0,
		"json.Marshal(map[string][]*bare{})":                   1,
		"json.Marshal(map[bare]int{})":                         1,
		"json.Marshal(struct{ tagged }{})":                     0,
		"json.Marshal(struct{ bare }{})":                       1,
		"json.Marshal(struct{ A int `json:\",omitzero\"` }{})": 1,
		"json.Marshal(struct{ A int `msgpack:\"a\"` }{})":      1,
		"json.Marshal(struct{ A bare `json:\"-\"` }{})":        0,
		"send(bare{})":      1,
		"receive[[]bare]()": 1,
		"_ = bare{}":        0,
	} {
		p := typeCheck(t, imports, "p", map[string]any{"p.go": prelude + statement + "}"})
		if got := findEncodedFields([]typedPackage{p}).problems; len(got) != want {
			t.Errorf("%s: %v", statement, got)
		}
	}
}

type encodedType struct{ name, tags string }

// keySearch follows values to the codecs, also through functions that take any value or a type parameter.
type keySearch struct {
	inputs   map[codecInput]string
	seen     map[encodedType]bool
	problems map[string]bool
}

func findEncodedFields(packages []typedPackage) *keySearch {
	s := &keySearch{inputs: maps.Clone(codecs), problems: map[string]bool{}}
	for known := 0; known < len(s.inputs); {
		known = len(s.inputs)
		s.seen = map[encodedType]bool{}
		for _, p := range packages {
			for _, file := range p.files {
				for _, decl := range file.Decls {
					s.searchDeclaration(p.info, decl)
				}
			}
		}
	}
	return s
}

func (s *keySearch) searchDeclaration(info *types.Info, decl ast.Decl) {
	var caller *types.Func
	if function, ok := decl.(*ast.FuncDecl); ok {
		caller, _ = info.Defs[function.Name].(*types.Func)
	}
	for n := range ast.Preorder(decl) {
		switch n := n.(type) {
		case *ast.Ident:
			generic, _ := info.Uses[n].(*types.Func)
			for i := range info.Instances[n].TypeArgs.Len() {
				if tags := s.tagsOf(generic, -1-i); tags != "" {
					s.checkType(info.Instances[n].TypeArgs.At(i), tags, caller)
				}
			}
		case *ast.CallExpr:
			for i, argument := range n.Args {
				if tags := s.tagsOf(calleeOf(info, n), i); tags != "" {
					s.checkArgument(info, argument, tags, caller)
				}
			}
		}
	}
}

func (s *keySearch) tagsOf(function *types.Func, position int) string {
	if function == nil {
		return ""
	}
	return s.inputs[codecInput{function.Origin().FullName(), position}]
}

func calleeOf(info *types.Info, call *ast.CallExpr) *types.Func {
	name := call.Fun
	if instance, ok := name.(*ast.IndexExpr); ok {
		name = instance.X
	}
	if selector, ok := name.(*ast.SelectorExpr); ok {
		name = selector.Sel
	}
	id, _ := name.(*ast.Ident)
	callee, _ := info.Uses[id].(*types.Func)
	return callee
}

func (s *keySearch) checkArgument(info *types.Info, argument ast.Expr, tags string, caller *types.Func) {
	typ := info.TypeOf(argument)
	if id, ok := argument.(*ast.Ident); ok && caller != nil && types.IsInterface(typ) {
		for i := range caller.Signature().Params().Len() {
			if caller.Signature().Params().At(i) == info.Uses[id] {
				s.inputs[codecInput{caller.FullName(), i}] = tags
			}
		}
	}
	s.checkType(typ, tags, caller)
}

func (s *keySearch) checkType(typ types.Type, tags string, caller *types.Func) {
	switch typ := types.Unalias(typ).(type) {
	case *types.TypeParam:
		if caller != nil {
			s.inputs[codecInput{caller.FullName(), -1 - typ.Index()}] = tags
		}
	case *types.Named:
		key := encodedType{typ.String(), tags}
		if !s.seen[key] && isOurs(typ) && !encodesItself(typ, tags) {
			s.seen[key] = typ.TypeArgs().Len() == 0
			s.checkType(typ.Underlying(), tags, caller)
		}
	case *types.Struct:
		for i := range typ.NumFields() {
			s.checkField(typ.Field(i), reflect.StructTag(typ.Tag(i)), tags, caller)
		}
	case *types.Map:
		s.checkType(typ.Key(), tags, caller)
		s.checkType(typ.Elem(), tags, caller)
	case interface{ Elem() types.Type }:
		s.checkType(typ.Elem(), tags, caller)
	}
}

func (s *keySearch) checkField(field *types.Var, tag reflect.StructTag, tags string, caller *types.Func) {
	var key string
	for name := range strings.SplitSeq(tags, " or ") {
		if value, ok := tag.Lookup(name); ok {
			key, _, _ = strings.Cut(value, ",")
			break
		}
	}
	if key == "-" || !field.Exported() && !field.Embedded() {
		return
	}
	_, inlined := field.Type().Underlying().(*types.Struct)
	if pointer, ok := field.Type().(*types.Pointer); ok {
		_, inlined = pointer.Elem().Underlying().(*types.Struct)
	}
	if key == "" && !(field.Embedded() && inlined) {
		at := positions.Position(field.Pos())
		s.problems[fmt.Sprintf("%s:%d: field %s needs a key in a %s tag", at.Filename, at.Line, field.Name(), tags)] = true
	}
	s.checkType(field.Type(), tags, caller)
}

func isOurs(typ *types.Named) bool {
	p := typ.Obj().Pkg()
	return p != nil && (strings.HasPrefix(p.Path(), module) || p.Path() == "p")
}

func encodesItself(typ *types.Named, tags string) bool {
	methods := []string{"MarshalText", "EncodeMsgpack", "MarshalMsgpack"}
	if tags == "json" {
		methods = []string{"MarshalText", "MarshalJSON"}
	}
	return slices.ContainsFunc(methods, func(name string) bool {
		method, _, _ := types.LookupFieldOrMethod(typ, true, nil, name)
		return method != nil
	})
}
