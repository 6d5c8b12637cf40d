# shellcheck shell=bash
# Functions that make a checkout's Python and npm packages importable, without their installers.

# lay_out_python CHECKOUT MODULE FOLDER: copies the package to FOLDER/epochd, laid out as in its wheel.
lay_out_python() {
    [[ -f $2 ]] || fail "there is no file $2. To build it, unset EPOCHD_BIN"
    cp -r "$1/crates/epoch-python/python/epochd" "$3"
    ln -sf "$(realpath "$2")" "$3/epochd/_native.abi3.so"
}

# lay_out_npm CHECKOUT FOLDER: compiles the package into FOLDER. This needs the tool node.
lay_out_npm() {
    mkdir -p "$2"
    cp -r "$1"/crates/epoch-typescript/{package.json,scripts,src} "$2"
    ln -s "$tools/node/node_modules" "$2"
    (cd "$2" && node --input-type=module) <<'END'
import esbuild from 'esbuild';
import { compileSources } from './scripts/compile.js';
compileSources(esbuild, 'dist');
END
}
