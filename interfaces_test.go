package kvcluster_test

import (
	"go/ast"
	"go/types"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/testtier"
)

// halfCloser is how net/http itself finds this method of a connection. It exports no interface for it.
const halfCloser = "interface{CloseWrite() error}"

// grpcStream is gRPC's transport stream, whose type is internal. The picker has no fallback: it serves nothing without it.
const grpcStream = "github.com/kvcluster/kvcluster/router/picker.messageReader"

// An assertion to an interface lets a wrapper or a fake select a fallback, so tests would skip the production path.
func TestNoAssertionFindsAnOptionalMethod(t *testing.T) {
	testtier.System.Require(t)
	for _, p := range typedPackages(t) {
		for _, x := range assertedInterfaces(p) {
			if types.ExprString(x) == halfCloser || p.info.TypeOf(x).String() == grpcStream {
				continue
			}
			t.Errorf("%s: %s is optional; add its methods to the interface of the role", positions.Position(x.Pos()), types.ExprString(x))
		}
	}
}

func TestAssertedInterfacesAreRecognized(t *testing.T) {
	const prelude = `package p; import "io"; var _ io.Closer; type flusher interface{ Flush() }; type record struct{}; func f(v any) {`
	imports := importerFor(t, "io")
	for statement, want := range map[string]int{
		"_ = v.(interface{ Flush() })":               1,
		"_ = v.(flusher)":                            1,
		"switch v.(type) { case flusher, *record: }": 1,
		"switch v.(type) { case nil, error: }":       0,
		"_ = v.(io.Closer)":                          0,
		"_ = v.(record)":                             0,
		"_ = v.(string)":                             0,
	} {
		p := typeCheck(t, imports, "p", map[string]any{"p.go": prelude + statement + "}"})
		if got := len(assertedInterfaces(p)); got != want {
			t.Errorf("%s: %d found, want %d", statement, got, want)
		}
	}
}

// assertedInterfaces returns the interfaces in assertions and type switches. It omits those that a library has named,
// because libraries hand out their connections and errors in that way.
func assertedInterfaces(p typedPackage) (found []ast.Expr) {
	add := func(x ast.Expr) {
		typ := p.info.TypeOf(x)
		named, isNamed := typ.(*types.Named)
		_, isParameter := typ.(*types.TypeParam)
		if types.IsInterface(typ) && !isParameter && (!isNamed || isOurs(named)) {
			found = append(found, x)
		}
	}
	for _, file := range p.files {
		for n := range ast.Preorder(file) {
			switch n := n.(type) {
			case *ast.TypeAssertExpr:
				if n.Type != nil {
					add(n.Type)
				}
			case *ast.TypeSwitchStmt:
				for _, clause := range n.Body.List {
					for _, x := range clause.(*ast.CaseClause).List {
						add(x)
					}
				}
			}
		}
	}
	return found
}
