package routingtest

import (
	"bytes"
	"compress/gzip"
	"compress/zlib"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"

	"github.com/klauspost/compress/zstd"
)

// Key is the Authorization value that KeyedEngine accepts.
const Key = "Bearer key"

// KeyedEngine is a handler that guards its routes as vLLM does with an API key. It lists models,
// tokenizes, allows any origin, echoes on a WebSocket, and otherwise responds with the request line.
func KeyedEngine(models string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Access-Control-Allow-Origin", "*")
		prefix, _, _ := strings.Cut(r.URL.Path[1:], "/")
		guarded := slices.Contains([]string{"v1", "v2", "inference", "cohere"}, prefix)
		switch {
		case guarded && r.Method != http.MethodOptions && r.Header.Get("Authorization") != Key:
			http.Error(w, `{"error":"Unauthorized"}`, http.StatusUnauthorized)
		case r.Header.Get("Upgrade") != "":
			echo(w, r.Header.Get("Upgrade"))
		case r.URL.Path == "/v1/models" && r.Method == http.MethodGet:
			fmt.Fprintf(w, `{"data":[%s]}`, models)
		default:
			fmt.Fprintf(w, `{"request":"%s %s","tokens":[1,2,3,4,5],"token_ids":[1,2,3,4,5]}`, r.Method, r.RequestURI)
		}
	}
}

func echo(w http.ResponseWriter, protocol string) {
	conn, buffered, err := http.NewResponseController(w).Hijack()
	if err != nil {
		panic(err)
	}
	defer conn.Close()
	fmt.Fprintf(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: %s\r\n\r\n", protocol)
	_, _ = io.Copy(conn, buffered) // until the client leaves
}

// Compress encodes text as gzip, deflate or zstd.
func Compress(encoding, text string) string {
	var out bytes.Buffer
	var w io.WriteCloser
	switch encoding {
	case "gzip":
		w = gzip.NewWriter(&out)
	case "deflate":
		w = zlib.NewWriter(&out)
	default:
		w, _ = zstd.NewWriter(&out) // only options fail
	}
	_, _ = io.WriteString(w, text) // a buffer does not fail
	_ = w.Close()
	return out.String()
}

// Form returns a multipart body with a file and a model, and its content type.
func Form(model string) (body, contentType string) {
	const part = "--b\r\nContent-Disposition: form-data; name=%q\r\n\r\n%s\r\n"
	return fmt.Sprintf(part+part+"--b--\r\n", "file", "RIFF", "model", model), "multipart/form-data; boundary=b"
}
