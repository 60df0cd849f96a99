// Responds after a second, and does not handle SIGTERM.
require("http").createServer((request, response) => setTimeout(() => response.end("finished"), 1000)).listen(80);
