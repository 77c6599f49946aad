# Serves the releases in the given directory as GitHub does: `latest` redirects to the release that it names.
import http.server
import os
import sys


class Site(http.server.SimpleHTTPRequestHandler):
    def do_GET(self):
        directory, _, name = self.path.rpartition("/")
        if directory != "/releases/latest/download":
            # Two releases of a test can have the same time.
            del self.headers["If-Modified-Since"]
            return super().do_GET()
        self.send_response(302)
        self.send_header("Location", f"/{os.readlink('latest')}/{name}")
        self.send_header("Content-Length", "0")
        self.end_headers()


os.chdir(sys.argv[1])
http.server.ThreadingHTTPServer(("", 8000), Site).serve_forever()
