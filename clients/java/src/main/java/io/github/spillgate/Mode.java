package io.github.spillgate;

/** EACH decides every check of a call by itself. ALL allows either all checks or none. */
public enum Mode { EACH, ALL }
